{{- if not .Values.auth.existingSecret }}
{{- $installed := lookup "v1" "Secret" .Release.Namespace (include "pinion.name" .) }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "pinion.name" . }}
  labels: {{- include "pinion.labels" . | nindent 4 }}
type: Opaque
data:
  {{ .Values.auth.key | quote }}: {{ dig "data" .Values.auth.key (randAlphaNum 32 | b64enc) $installed | quote }}
{{- end }}
