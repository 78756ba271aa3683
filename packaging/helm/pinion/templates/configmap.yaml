apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "pinion.name" . }}
  labels: {{- include "pinion.labels" . | nindent 4 }}
data:
  pinion.toml: | {{- include "pinion.config" . | trim | nindent 4 }}
