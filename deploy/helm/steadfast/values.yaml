# docs/kubernetes.md explains these values. values.schema.json rejects unknown and invalid ones.

image:
  # Required. No image is published yet: build one, push it to your registry, and name it here.
  repository: ""
  # Required: a tag, optionally followed by @sha256:DIGEST.
  tag: ""
  pullPolicy: IfNotPresent
  # The names of Secrets with registry credentials.
  pullSecrets: []

# The number of nodes: 1, 3, 5 or 7. It cannot be changed after the installation.
replicas: 3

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
  # Whether clients need a password.
  enabled: true
  # The Secret that holds the password. If the name is empty, the chart generates a password.
  existingSecret: ""
  existingSecretKey: password

clusterSecret:
  # The Secret with which the nodes authenticate each other. If the name is empty, the chart generates one.
  existingSecret: ""
  existingSecretKey: cluster-secret

tls:
  # Whether clients and nodes use TLS. There is then no unencrypted client port.
  enabled: false
  # The Secret with tls.crt, tls.key and ca.crt.
  existingSecret: ""
  # Whether clients must present a certificate: "yes", "no" or "optional".
  authClients: "no"

# One volume per node. These values cannot be changed after the installation.
persistence:
  # Allow 14 times the data limit.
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

# The Service for clients.
service:
  type: ClusterIP
  port: 6379
  annotations: {}

# Needs the Prometheus Operator.
serviceMonitor:
  enabled: false
  interval: 15s
  labels: {}

# "required" never puts two pods on one machine. "preferred" allows that if there are too few machines.
podAntiAffinity: required
nodeSelector: {}
tolerations: []
priorityClassName: ""
podAnnotations: {}
podLabels: {}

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
