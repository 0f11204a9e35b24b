# Every value of the chart with its default. README.md shows how to use them.

image:
  # Required: no image is published yet. Build one with deploy/Dockerfile.
  repository: ""
  # The chart's appVersion if empty.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# This release runs the nodes first, first + 1, …: as many as `nodes` says. Pod NAME-4 is node 4.
first: 1
nodes: 3

# For a further release of a cluster: the name of its first release in this namespace. That one has
# the service for clients and the disruption budget, which then cover this release's pods too.
partOf: ""

# True only until a new cluster answers. Later, a cluster that has lost all its disks must not be
# bootstrapped again without notice.
bootstrap: false

# True if the nodes serve HTTP with TLS. False only behind a service mesh that encrypts the traffic.
tls: true

# Secret with the files of all nodes; if empty, the name of the cluster's first release.
secret: ""

# Settings of config/reference.toml for all nodes, by path, such as `raft.heartbeat_ms: 500`.
settings:
  log.format: json

# More environment variables of the nodes, such as credentials of the backup's object store.
env: []

# More volumes of the pods, such as a store that is a directory, or a file with credentials.
volumes: []
volumeMounts: []

# The pods' identity towards object stores (README.md, "Object stores").
serviceAccount:
  # An account of your own. If empty, the cluster's first release makes one of its name.
  existing: ""
  annotations: {}
podLabels: {}

# Each node's own disk.
storage:
  # Lasts six weeks at 100 actions a second. README.md, "Disks", shows how to size and to enlarge it.
  size: 200Gi
  # The cluster's default class if empty.
  className: ""
  # Instead, a class for each zone, in the order of `nethical init --zone`. The nodes of this release
  # get them in turns, which keeps each pod in its node's zone.
  zoneClassNames: []

# Memory grows with load (docs/operations/administration.md, "Measured"). A limit of CPU would delay heartbeats.
resources:
  requests: { cpu: 500m, memory: 1Gi }
  limits: { memory: 2Gi }

# A stopping node hands its partitions to others for at most this long. Then it has 30 seconds
# to end.
drainSeconds: 30

# Nodes are spread over zones and machines. DoNotSchedule rather leaves a pod pending than have two
# nodes in one.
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
  # Who reaches the listeners for clients, as a list of `from` entries; everybody if empty.
  clients: []
  # Nodes outside of this namespace, as a list of `from` entries.
  peers: []

# A CronJob that replays the backup (README.md, "Backups"). Enable it if the cluster has one.
backupVerify:
  enabled: false
  schedule: "17 3 * * *"
  # Limit of the replay's temporary directory, which is on the machine's own disk.
  scratchSize: 20Gi
  resources:
    requests: { cpu: 500m, memory: 1Gi }
    limits: { memory: 2Gi }

# For the Prometheus operator.
serviceMonitor:
  enabled: false
  interval: 15s
  labels: {}
