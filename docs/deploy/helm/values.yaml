# The prefix of all names, with up to 23 characters. Defaults to the release's name.
fullnameOverride: ""
clusterDomain: cluster.local

image:
  # Required. Build it from docs/deploy/Containerfile.
  repository: ""
  # Defaults to the chart's appVersion. Quote a tag that looks like a number.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# These are read only when the mesh is founded.
founding:
  partitions: 16
  # The replicas of each partition: 3 or 5.
  replicas: 3
  # A backup to restore instead, such as s3://bucket/mesh.
  restoreFrom: ""
  # The mesh to restore, if that place has backups of several.
  restoreMesh: ""
  # For an encrypted backup: a Secret whose key `identity` is the secret age key. Only the init
  # container gets it, and you can delete it after the restore.
  restoreIdentitySecret: ""

# The admin pod takes its storage, annotations, node selector and tolerations from here too.
peers:
  replicas: 3
  # How many of them become electors. 0 means at most seven, which tolerate two liars, or as many
  # as a restored mesh had.
  electors: 0
  storage: 10Gi
  storageClass: ""
  # Agent files in the image that the peers run themselves.
  agents: []
  # More top-level keys of docs/deploy/mesh.toml, such as {retention: 30d, durability: disk}.
  config: {}
  drainSeconds: 30
  # During an update, how long a peer must stay ready before the next one is stopped.
  minReadySeconds: 30
  # DoNotSchedule insists on an even spread, and needs a zone label on every node.
  zoneSpreading: ScheduleAnyway
  # Whether two peers may share a node, as on a test cluster.
  shareNodes: false
  resources:
    requests: {cpu: 250m, memory: 256Mi}
  env: []
  envFrom: []
  volumes: []
  volumeMounts: []
  podAnnotations: {}
  nodeSelector: {}
  tolerations: []

workers:
  # Agent files in the image. Without any, no workers are deployed.
  agents: []
  # The full name of an image with your agents. Defaults to the image above.
  image: ""
  replicas: 2
  # More options of `mesh worker`, such as [--slots=4, --label=gpu=a100].
  args: []
  drainSeconds: 25
  keda:
    enabled: false
    # The skills whose backlog decides the number of workers.
    skills: []
    tasksPerWorker: 10
    # Lower this to 0 once a worker has told the mesh of the skills.
    minReplicas: 1
    maxReplicas: 20
    pollingSeconds: 15
    cooldownSeconds: 300
  resources:
    requests: {cpu: 100m, memory: 128Mi}
  serviceAccountName: ""
  env: []
  envFrom: []
  volumes: []
  volumeMounts: []
  podAnnotations: {}
  nodeSelector: {}
  tolerations: []

gateways:
  enabled: true
  replicas: 2
  # Run a gateway in each peer's pod instead of a Deployment.
  inPeerPods: false
  # More options of `mesh gateway`, such as [--public-url=https://mesh.example.com].
  args: []
  serviceType: ClusterIP
  # These apply to the gateway and to its peer separately, and to the admin's peer.
  resources:
    requests: {cpu: 100m, memory: 128Mi}
  podAnnotations: {}
  nodeSelector: {}
  tolerations: []

# Scheduled backups, which are taken in the first peer's pod with the peers' variables and volumes.
backup:
  # Such as s3://bucket/mesh. Without one, no backups are taken.
  target: ""
  every: 6h
  keep: 28
  # Public age keys to encrypt the backups to, such as [age1…].
  recipients: []
  resources:
    requests: {cpu: 10m, memory: 64Mi}

bootstrap:
  resources:
    requests: {cpu: 10m, memory: 64Mi}

# Any user works. Where the platform assigns the ids, set the three numbers to null.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  # Otherwise every mount changes all files, which after a crash looks like an outdated copy.
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
securityContext:
  readOnlyRootFilesystem: true
  allowPrivilegeEscalation: false
  capabilities: {drop: [ALL]}
