# The manual is docs/start/kubernetes.md.

image:
  # No image is published. Build one, and push it to your registry.
  repository: localhost/pinion
  # Empty uses the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  # Names of Secrets.
  pullSecrets: []

cluster:
  # false runs a single server. Do not change it for an installed release.
  enabled: false
  # Number of pods, at least 3. Changing it restarts no pod.
  nodes: 6
  # Replicas per primary.
  replicas: 1
  # How long nodes must be missing before shards are merged.
  shrinkDelaySeconds: 300
  # What a replica should not share with its primary: "zone" (the pod's topology.kubernetes.io/zone label, which
  # Kubernetes sets since 1.35), "node" (the Kubernetes node), or "auto" to choose by the version of Kubernetes.
  failureDomain: auto

# Without a memory limit, maxmemory is a share of the host's memory. The server runs one thread per requested CPU,
# rounded up, unless the settings have "threads" or "cores".
resources:
  requests:
    cpu: 1
    memory: 1Gi
  limits:
    memory: 1Gi
# maxmemory, as a percentage of the memory limit. The rest is for socket buffers, scripts and the page cache.
maxmemoryPercent: 75

auth:
  # A Secret with the password. Empty generates one, which upgrades keep.
  # Each line is a valid password. Pods follow changes without a restart.
  existingSecret: ""
  # The password's key in the Secret.
  key: password

tls:
  # A kubernetes.io/tls Secret. With one, the client ports and the links between nodes accept only TLS.
  # A cluster and authClients also need the key ca.crt in it. Pods follow renewals without a restart.
  existingSecret: ""
  # Requires a certificate from clients.
  authClients: false

service:
  # "ClusterIP", "NodePort" or "LoadBalancer".
  type: ClusterIP
  annotations: {}

serviceAccount:
  create: false
  # Empty names a created account like the service, and otherwise uses the namespace's default account.
  name: ""
  # For a created account, such as eks.amazonaws.com/role-arn.
  annotations: {}
  # The server does not call the Kubernetes API, but an injected sidecar may.
  automountServiceAccountToken: false

# Fields of the pods' securityContext. On OpenShift, which assigns the IDs, set these three to null.
podSecurityContext:
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532

memcached:
  # Serves the memcached text protocol on port 11211.
  enabled: false

persistence:
  # Gives each pod a volume. Kubernetes does not allow any of these values to change later.
  enabled: false
  # "snapshot" or "aof".
  mode: snapshot
  size: 8Gi
  # Empty uses the default class. "-" binds only to volumes that have no class.
  storageClass: ""

ssd:
  # Stores evicted items on the pod's volume. Needs persistence.
  enabled: false
  # The tier's part of persistence.size. Leave room for two snapshots.
  size: 4Gi

# Any other server settings, such as "maxmemory-policy: noeviction". They are stored in a Secret.
settings: {}
# [[origin]] tables for read-through caching, as TOML text. They are stored in the same Secret.
origins: ""

# Time for a stopping pod to hand over its slots and save its data.
terminationGracePeriodSeconds: 300
# The part of that time which a cluster node reserves for saving.
finalSaveSeconds: 60

# A seccomp profile on the hosts that allows io_uring, relative to the kubelet's seccomp directory.
# Empty uses the runtime's default profile, under which the server runs on epoll.
seccompProfile: ""

serviceMonitor:
  # Needs the Prometheus Operator.
  enabled: false
  interval: 30s
  labels: {}

networkPolicy:
  enabled: false
  # NetworkPolicy peers that may reach the client ports, and the metrics port. The defaults are the pods of the
  # release's namespace. An empty list admits nothing.
  clients:
    - podSelector: {}
  metrics:
    - podSelector: {}

# "ScheduleAnyway" prefers an even spread of the pods, and "DoNotSchedule" requires it.
spread:
  zones: ScheduleAnyway
  hosts: ScheduleAnyway

clusterDomain: cluster.local
podAnnotations: {}
podLabels: {}
nodeSelector: {}
tolerations: []
affinity: {}
priorityClassName: ""
extraEnv: []
extraVolumes: []
extraVolumeMounts: []
