# Default values of the chart. See README.md for instructions.

image:
  # Required. No image is published yet, so build one with deploy/Dockerfile.
  repository: ""
  # Defaults to the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# Required. The region of the nodes, as passed to `nethical init`.
region: ""

# Whether each node takes its availability zone from its pod's label topology.kubernetes.io/zone. See
# "Zones" in README.md. This cannot be changed later.
zones: false

# The number of nodes. With autoscaling, this is the minimum.
nodes: 3

# Kubernetes rejects every attempt to scale below this number. Set it to the number of replicas of each
# partition, or to 1 for a test cluster.
minNodes: 3

# A HorizontalPodAutoscaler. See "Scale the cluster" in README.md.
autoscaling:
  enabled: false
  maxNodes: 20
  # Target CPU usage, as a percentage of resources.requests.cpu. 0 disables this target.
  cpuPercent: 70
  # Target for the custom metric nethical_queue_depth per pod. 0 disables this target.
  queueDepth: 0
  scaleDownAfterSeconds: 1800

# The DNS domain at which nodes reach the pods. Defaults to RELEASE-peers.
domain: ""

# Host names for the nodes' certificates, in addition to those of the client service.
names: []

# Whether the nodes serve HTTP over TLS. Disable this only if a service mesh encrypts the traffic.
tls: true

# Name of a secret with the files tls.crt, tls.key and ca.crt, such as cert-manager creates. The nodes
# serve HTTP with this certificate instead of their own. See docs/operations/cert-manager.md.
tlsSecret: ""

# Name of the secret that contains the files from `nethical init`. Defaults to the release's name.
secret: ""

# Settings for all nodes, such as `raft.heartbeat_ms: 500`. See config/reference.toml.
settings:
  log.format: json

# Extra environment variables for the nodes, such as credentials for the backup's object store.
env: []

# Extra volumes for the pods, such as a backup directory or a credentials file.
volumes: []
volumeMounts: []

# The identity that the pods use to access object stores. See "Object stores" in README.md.
serviceAccount:
  # Name of an existing service account. If empty, the chart creates an account with the name of the
  # release.
  existing: ""
  annotations: {}
podLabels: {}

# The persistent volume of each node.
storage:
  # Without a backup, the default lasts about one month at 100 actions per second. See "Disks" in
  # README.md for sizing and resizing.
  size: 200Gi
  # Storage class. If empty, the Kubernetes cluster's default class is used.
  className: ""

# These defaults suit light loads. For 1,000 actions per second or more, see docs/operations/capacity.md.
# There is no CPU limit, because CPU throttling would delay Raft heartbeats.
resources:
  requests: { cpu: 500m, memory: 1Gi }
  limits: { memory: 2Gi }

# Maximum time for a stopping node to transfer leadership to other nodes. The node then has another
# 30 seconds to shut down.
drainSeconds: 30

# Allows `helm upgrade` while a pod is not ready or replicas are moving. Set this only for an upgrade
# that repairs the cluster.
upgradeUnready: false

# The whenUnsatisfiable policy for spreading pods across zones and hosts. With DoNotSchedule, a pod
# stays pending if it cannot be spread evenly.
spread:
  zones: ScheduleAnyway
  machines: ScheduleAnyway
nodeSelector: {}
tolerations: []
priorityClassName: ""

service:
  type: ClusterIP
  annotations: {}

networkPolicy:
  enabled: true
  # Sources that may connect to the client ports, as NetworkPolicy `from` entries. If empty, all
  # sources are allowed.
  clients: []
  # Sources that may read the metrics, in the same form.
  monitoring: []
  # Nethical nodes outside this namespace, as NetworkPolicy `from` entries.
  peers: []

# A CronJob that verifies the backup. Enable it if the cluster has a backup. See "Backups" in
# README.md.
backupVerify:
  enabled: false
  schedule: "17 3 * * *"
  # Size limit of the job's temporary directory, which is an emptyDir volume on the host's disk.
  scratchSize: 20Gi
  resources:
    requests: { cpu: 500m, memory: 1Gi }
    limits: { memory: 2Gi }

# A ServiceMonitor for the Prometheus Operator.
serviceMonitor:
  enabled: false
  interval: 15s
  labels: {}
