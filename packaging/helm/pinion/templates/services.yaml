apiVersion: v1
kind: Service
metadata:
  name: {{ include "pinion.name" . }}
  labels: {{- include "pinion.labels" . | nindent 4 }}
  {{- with (.Values.service).annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  {{- /* The default is left out, so that an upgrade keeps a type that was set with kubectl. */}}
  {{- if ne ((.Values.service).type | default "ClusterIP") "ClusterIP" }}
  type: {{ .Values.service.type }}
  {{- end }}
  selector: {{- include "pinion.selector" . | nindent 4 }}
  ports:
    - { name: redis, port: 6379, targetPort: redis }
    {{- if .Values.memcached.enabled }}
    - { name: memcached, port: 11211, targetPort: memcached }
    {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "pinion.name" . }}-nodes
  labels: {{- include "pinion.labels" . | nindent 4 }}
    app.kubernetes.io/component: nodes
spec:
  clusterIP: None
  # Nodes find each other through this service, and none is ready until they have.
  publishNotReadyAddresses: true
  selector: {{- include "pinion.selector" . | nindent 4 }}
  ports:
    - { name: redis, port: 6379, targetPort: redis }
    - { name: metrics, port: 9121, targetPort: metrics }
    {{- if .Values.cluster.enabled }}
    # A service mesh routes only the ports that a service declares.
    - { name: cluster, port: 16379, targetPort: cluster, appProtocol: tcp }
    {{- end }}
