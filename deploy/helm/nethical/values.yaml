# Default values of the chart. See README.md for instructions.

image:
  # Required. No image is published yet, so build one with deploy/Dockerfile.
  repository: ""
  # Defaults to the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# The id of the first node in this release, and the number of nodes. Ids are consecutive, and the
# pod NAME-4 runs node 4.
first: 1
nodes: 3

# Set this only when you add another release to an existing cluster. It is the name of the cluster's
# first release, which must be in the same namespace. That release owns the client service and the
# PodDisruptionBudget, and both then include this release's pods.
partOf: ""

# Set this to true for the first installation, and back to false once the cluster is running.
# Otherwise, nodes that have lost all their disks could silently create a new, empty cluster.
bootstrap: false

# Whether the nodes serve HTTP over TLS. Disable this only if a service mesh encrypts the traffic.
tls: true

# Name of the secret that contains the files of all nodes. Defaults to the name of the cluster's
# first release.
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
  # Name of an existing service account. If empty, the cluster's first release creates an account
  # with the name of that release.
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
  # One storage class per zone, in the same order as `nethical init --zone`. Use this instead of
  # className. The classes are assigned to this release's nodes round-robin, which keeps each pod in
  # its node's zone.
  zoneClassNames: []

# Memory usage grows with load. See "Performance" in docs/operations/administration.md. There is no
# CPU limit, because CPU throttling would delay Raft heartbeats.
resources:
  requests: { cpu: 500m, memory: 1Gi }
  limits: { memory: 2Gi }

# Maximum time for a stopping node to transfer leadership to other nodes. The node then has another
# 30 seconds to shut down.
drainSeconds: 30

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
