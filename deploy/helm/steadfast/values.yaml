# docs/kubernetes.md describes the installation. values.schema.json rejects unknown and invalid ones.

image:
  # Required. No image is published yet: build one, push it to your registry, and name it here.
  repository: ""
  # Required: a tag, optionally followed by @sha256:DIGEST.
  tag: ""
  pullPolicy: IfNotPresent
  # The names of Secrets with registry credentials.
  pullSecrets: []

# The number of nodes: 1, 3, 5 or 7. An upgrade with another number adds or removes nodes. With `shards`, each shard has this many.
replicas: 3

# The number of shards, from 1 to 26, or 0 for a cluster without shards. Shards need cluster clients. An upgrade with a higher number moves
# slots to the new shards. Before a lower one, run `steadfast shard remove`. An upgrade cannot change this value from or to 0.
shards: 0

# The name of the StatefulSet and of the client Service. The default is the release name, followed by "-steadfast" unless it contains
# that word. Set it only at the installation: a new name creates a new, empty cluster.
fullnameOverride: ""

# The DNS suffix of the Kubernetes cluster.
clusterDomain: cluster.local

# Server settings by name (docs/configuration.md), with values as in redis.conf. A list repeats the setting, so write several words of
# one value as one string. For example:
#   maxmemory-policy: allkeys-lru
#   console-hosts: one.example.com two.example.com
#   rename-command: ['FLUSHALL ""', 'FLUSHDB ""']
config: {}

auth:
  # Whether the nodes get a password. Turning this off does not remove an existing one (docs/kubernetes.md).
  enabled: true
  # The Secret that holds the password. If the name is empty, the chart generates a password.
  existingSecret: ""
  existingSecretKey: password

acl:
  # The Secret that holds an ACL file. If the name is empty, there is no such file.
  existingSecret: ""
  existingSecretKey: users.acl

clusterSecret:
  # The Secret with which the nodes authenticate each other. If the name is empty, the chart generates one.
  existingSecret: ""
  # With `shards`, each shard has its own key, which ends with the shard's name: cluster-secret-a, cluster-secret-b, ...
  existingSecretKey: cluster-secret

shardSecret:
  # The Secret with which the shards authenticate each other. If the name is empty, the chart generates one. It is used only with `shards`.
  existingSecret: ""
  existingSecretKey: shard-secret

tls:
  # Whether clients and nodes use TLS. There is then no unencrypted client port.
  enabled: false
  # The Secret with tls.crt, tls.key and ca.crt.
  existingSecret: ""
  # Whether clients must present a certificate: "yes", "no" or "optional".
  authClients: "no"

# One volume per node. The storage class cannot be changed. To change the size, see "Grow the volumes" in docs/kubernetes.md.
persistence:
  # A node can need up to 20 times its data limit, which is 15Gi for the memory below. A full volume refuses writes.
  size: 10Gi
  # Empty for the default storage class.
  storageClass: ""

# A node derives its data limit from the memory limit: 1Gi leaves about 726 MB for data. A CPU limit would delay heartbeats.
resources:
  requests:
    cpu: 250m
    memory: 1Gi
  limits:
    memory: 1Gi

# Archives the log of each node to a bucket continuously.
backup:
  # s3://BUCKET/PATH, with a path that no other release uses. If it is empty, there is no archiver. Each shard appends /NAME.
  url: ""
  # The Secret whose keys are the variables of docs/backup.md, such as AWS_ACCESS_KEY_ID.
  existingSecret: ""
  # How far back the archive reaches. If it is empty, nothing is deleted.
  keep: 7d
  # A restore also runs in the archiver's container and rebuilds all data, so the memory limit defaults to that of the node.
  resources:
    requests:
      cpu: 50m
      memory: 64Mi

# The Service for clients.
service:
  type: ClusterIP
  port: 6379
  annotations: {}

# Restricts connections to the pods. Each list has the format of `from` in a NetworkPolicy, but an empty list admits no one.
networkPolicy:
  enabled: false
  # The sources that may reach the client port. The default is every pod in the namespace.
  clients:
    - podSelector: {}
  # The sources that may reach the metrics and the web console.
  monitoring: []

# Needs the Prometheus Operator.
serviceMonitor:
  enabled: false
  interval: 15s
  labels: {}

# "required" never puts two pods on one machine. "preferred" allows that if there are too few machines. Pods of different
# shards may always share a machine.
podAntiAffinity: required
# A constraint without a labelSelector applies to the pods of this release, or to those of each shard.
topologySpreadConstraints: []
nodeSelector: {}
tolerations: []
priorityClassName: ""
podAnnotations: {}
podLabels: {}

# More containers and volumes for each pod, and more mounts for the node and its archiver, as in a pod's specification.
sidecars: []
extraVolumes: []
extraVolumeMounts: []

# How long a terminating pod keeps serving, so that the Service stops sending new connections to it first.
shutdownDelaySeconds: 5

livenessProbe:
  periodSeconds: 10
  timeoutSeconds: 3
  # A script blocks the check while it runs. Allow more time than your slowest script needs.
  failureThreshold: 6

readinessProbe:
  periodSeconds: 2
  timeoutSeconds: 2
  failureThreshold: 3

# The IDs are those of the image's user.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 999
  runAsGroup: 1000
  fsGroup: 1000
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault

securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]
