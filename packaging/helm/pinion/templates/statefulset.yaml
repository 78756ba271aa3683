{{- $name := include "pinion.name" . }}
{{- $security := include "pinion.podSecurityContext" . }}
{{- /* Without an fsGroup, a Secret's files belong to root's group, which the server may not be in. */}}
{{- $secretMode := hasKey (fromYaml $security) "fsGroup" | ternary 0440 0444 }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "pinion.labels" . | nindent 4 }}
spec:
  replicas: {{ .Values.cluster.enabled | ternary (int .Values.cluster.nodes) 1 }}
  serviceName: {{ $name }}-nodes
  # No node is ready until most are up. Updates still replace one pod at a time.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- include "pinion.selector" . | nindent 6 }}
  {{- /* The template must not depend on cluster.nodes, or scaling would restart the pods. */}}
  template:
    metadata:
      labels: {{- merge (include "pinion.selector" . | fromYaml) .Values.podLabels | toYaml | nindent 8 }}
      annotations:
        checksum/config: {{ include "pinion.config" . | sha256sum }}
        {{- with .Values.podAnnotations }}{{ toYaml . | nindent 8 }}{{ end }}
    spec:
      {{- /* Always set, because Kubernetes would restore a removed name from its alias serviceAccount. */}}
      serviceAccountName: {{ include "pinion.serviceAccount" . | default "default" | quote }}
      automountServiceAccountToken: {{ (.Values.serviceAccount).automountServiceAccountToken | default false }}
      # The variables for a service named pinion-* would look like settings.
      enableServiceLinks: false
      terminationGracePeriodSeconds: {{ int .Values.terminationGracePeriodSeconds }}
      securityContext: {{- nindent 8 $security }}
      containers:
        - name: pinion
          {{- $tag := printf ":%v" (.Values.image.tag | default .Chart.AppVersion) }}
          image: "{{ .Values.image.repository }}{{ contains "@" .Values.image.repository | ternary "" $tag }}"
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args: [/etc/pinion/config/pinion.toml]
          env:
            # Clears the image's variables. In the image of 0.2.0, they would override the file.
            - { name: PINION_DEFAULT_CORES, value: "" }
            - { name: PINION_BIND, value: "" }
            - { name: PINION_CORES, value: "" }
            {{- if not (or (hasKey .Values.settings "threads") (hasKey .Values.settings "cores")) }}
            - name: PINION_THREADS
              valueFrom: { resourceFieldRef: { resource: requests.cpu, divisor: "1" } }
            {{- end }}
            {{- if .Values.cluster.enabled }}
            - name: POD_NAME
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            # A node without files takes the place of the dead node that had its host name.
            - name: PINION_CLUSTER_ANNOUNCE_HOSTNAME
              value: $(POD_NAME).{{ include "pinion.nodesDomain" . }}
            - name: PINION_AVAILABILITY_ZONE
              {{- $domain := .Values.cluster.failureDomain }}
              {{- if or (eq $domain "zone") (and (eq $domain "auto") (semverCompare ">=1.35.0-0" .Capabilities.KubeVersion.Version)) }}
              valueFrom: { fieldRef: { fieldPath: "metadata.labels['topology.kubernetes.io/zone']" } }
              {{- else }}
              valueFrom: { fieldRef: { fieldPath: spec.nodeName } }
              {{- end }}
            {{- end }}
            {{- with .Values.extraEnv }}{{ toYaml . | nindent 12 }}{{ end }}
          ports:
            - { name: redis, containerPort: 6379 }
            - { name: metrics, containerPort: 9121 }
            {{- if .Values.memcached.enabled }}
            - { name: memcached, containerPort: 11211 }
            {{- end }}
            {{- if .Values.cluster.enabled }}
            - { name: cluster, containerPort: 16379 }
            {{- end }}
          # /livez also succeeds while data is loading, however long that takes.
          startupProbe:
            httpGet: { path: /livez, port: metrics }
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 60
          livenessProbe:
            httpGet: { path: /livez, port: metrics }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: { path: /readyz, port: metrics }
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 2
          resources: {{- toYaml .Values.resources | nindent 12 }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          # No subPath, because the kubelet updates only whole volumes when a Secret changes.
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: config, mountPath: /etc/pinion/config, readOnly: true }
            - { name: auth, mountPath: /etc/pinion/auth, readOnly: true }
            {{- if .Values.tls.existingSecret }}
            - { name: tls, mountPath: /etc/pinion/tls, readOnly: true }
            {{- end }}
            {{- if .Values.ssd.enabled }}
            - { name: ssd-index, mountPath: /dev/shm }
            {{- end }}
            {{- with .Values.extraVolumeMounts }}{{ toYaml . | nindent 12 }}{{ end }}
      volumes:
        - name: config
          {{- with include "pinion.configSecret" . }}
          secret: { secretName: {{ . }}, defaultMode: {{ $secretMode }} }
          {{- else }}
          configMap: { name: {{ $name }} }
          {{- end }}
        - name: auth
          secret:
            secretName: {{ include "pinion.passwordSecret" . | quote }}
            defaultMode: {{ $secretMode }}
            items: [{ key: {{ .Values.auth.key | quote }}, path: password }]
        {{- with .Values.tls.existingSecret }}
        - name: tls
          secret: { secretName: {{ quote . }}, defaultMode: {{ $secretMode }} }
        {{- end }}
        {{- if .Values.ssd.enabled }}
        - name: ssd-index
          emptyDir: { medium: Memory }
        {{- end }}
        {{- if not .Values.persistence.enabled }}
        - name: data
          emptyDir: {}
        {{- end }}
        {{- with .Values.extraVolumes }}{{ toYaml . | nindent 8 }}{{ end }}
      {{- if .Values.cluster.enabled }}
      topologySpreadConstraints:
        {{- range $key, $rule := dict "topology.kubernetes.io/zone" .Values.spread.zones "kubernetes.io/hostname" .Values.spread.hosts }}
        - topologyKey: {{ $key }}
          maxSkew: 1
          whenUnsatisfiable: {{ $rule }}
          labelSelector:
            matchLabels: {{- include "pinion.selector" $ | nindent 14 }}
        {{- end }}
      {{- end }}
      {{- with .Values.image.pullSecrets }}
      imagePullSecrets:
        {{- range . }}
        - name: {{ quote . }}
        {{- end }}
      {{- end }}
      {{- range $field, $value := pick .Values "nodeSelector" "tolerations" "affinity" "priorityClassName" }}
      {{- with $value }}
      {{ $field }}: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- end }}
  {{- if .Values.persistence.enabled }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
        # Kubernetes refuses to change this. The other mode would load the outdated files that it has left.
        annotations: { pinion/persistence-mode: {{ .Values.persistence.mode }} }
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ eq . "-" | ternary "" . | quote }}
        {{- end }}
        resources:
          requests: { storage: {{ toJson .Values.persistence.size | trimAll "\"" | quote }} }
  {{- end }}
