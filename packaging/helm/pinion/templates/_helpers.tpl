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

{{/*
The Secret with pinion.toml, or empty if the file is in a ConfigMap. The chart cannot tell which of the user's settings
and origins hold a secret, so a ConfigMap gets none of them.
*/}}
{{- define "pinion.configSecret" -}}
{{- if or .Values.settings .Values.origins }}{{ include "pinion.name" . }}-toml{{ end -}}
{{- end -}}

{{/* Empty for the namespace's default account. */}}
{{- define "pinion.serviceAccount" -}}
{{- with .Values.serviceAccount }}{{ .name | default (empty .create | ternary "" (include "pinion.name" $)) }}{{ end -}}
{{- end -}}

{{- define "pinion.podSecurityContext" -}}
{{- $seccomp := dict "type" "RuntimeDefault" -}}
{{- with .Values.seccompProfile }}{{ $seccomp = dict "type" "Localhost" "localhostProfile" . }}{{ end -}}
{{- /* A chown of the SSD tier's files at each start would empty the tier. */ -}}
{{- $context := dict "runAsNonRoot" true "fsGroupChangePolicy" "OnRootMismatch" "seccompProfile" $seccomp -}}
{{- /* --reuse-values from 0.2.0 omits service, serviceAccount and podSecurityContext. The IDs must stay. */ -}}
{{- if not (or (hasKey .Values "podSecurityContext") (and .Values.service .Values.serviceAccount)) -}}
{{- $context = merge $context (dict "runAsUser" 65532 "runAsGroup" 65532 "fsGroup" 65532) -}}
{{- end -}}
{{- range $field, $value := .Values.podSecurityContext -}}
{{- if not (kindIs "invalid" $value) }}{{ $_ := set $context $field $value }}{{ end -}}
{{- end -}}
{{- toYaml $context -}}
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
