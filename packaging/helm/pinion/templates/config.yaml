{{- $secret := include "pinion.configSecret" . }}
{{- $config := include "pinion.config" . | trim }}
apiVersion: v1
kind: {{ empty $secret | ternary "ConfigMap" "Secret" }}
metadata:
  name: {{ $secret | default (include "pinion.name" .) }}
  labels: {{- include "pinion.labels" . | nindent 4 }}
data:
  {{- if $secret }}
  pinion.toml: {{ printf "%s\n" $config | b64enc }}
  {{- else }}
  pinion.toml: | {{- nindent 4 $config }}
  {{- end }}
