{{/* At most 52 characters, because a StatefulSet appends 11 to its name in a label. */}}
{{- define "pinion.name" -}}
{{- if regexMatch "^[0-9]" .Release.Name }}{{ fail "the release's name must begin with a letter, as a service's does" }}{{ end -}}
{{- contains "pinion" .Release.Name | ternary .Release.Name (printf "%s-pinion" .Release.Name) | replace "." "-" | trunc 52 | trimSuffix "-" -}}
{{- end -}}

{{/* The DNS name of the headless service. A pod's name is one label below it. */}}
{{- define "pinion.nodesDomain" -}}
{{ include "pinion.name" . }}-nodes.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end -}}

{{- define "pinion.passwordSecret" -}}
{{ .Values.auth.existingSecret | default (include "pinion.name" .) }}
{{- end -}}

{{- define "pinion.selector" -}}
app.kubernetes.io/name: pinion
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end -}}

{{- define "pinion.labels" -}}
{{ include "pinion.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" }}
{{- end -}}
