{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "pinion.name" . }}
  labels: {{- include "pinion.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "pinion.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    {{- if .Values.cluster.enabled }}
    - ports: [{ port: 6379 }, { port: 16379 }]
      from:
        - podSelector:
            matchLabels: {{- include "pinion.selector" . | nindent 14 }}
    {{- end }}
    {{- /* A rule with an empty "from" would admit everything, so it is left out. */}}
    {{- with .Values.networkPolicy.clients }}
    - ports: [{ port: 6379 }{{ if $.Values.memcached.enabled }}, { port: 11211 }{{ end }}]
      from: {{- toYaml . | nindent 8 }}
    {{- end }}
    {{- with .Values.networkPolicy.metrics }}
    - ports: [{ port: 9121 }]
      from: {{- toYaml . | nindent 8 }}
    {{- end }}
{{- end }}
