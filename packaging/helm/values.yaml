# docs/operating/kubernetes.md explains these values.

# The number of pods. Each is one node, with a volume of its own.
nodes: 3
# To lower `nodes`, run `zraft drain` first, and list the numbers of the drained pods here, such as [3, 4, 5].
drained: []

# Built from packaging/Containerfile.
image:
  repository: zraft
  # The default is the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# The keys of these Secrets become files in /etc/zraft.
# Required. Holds issuer.pem and ca.pem, and crl.pem once something is revoked.
issuerSecret: zraft-issuer
# Holds admin.pem and admin-key.pem, for commands that you run with `kubectl exec`. It need not exist.
adminSecret: zraft-admin
# Hold further files, such as the keys that verify tokens, and the secrets of endpoints and webhooks.
extraSecrets: []

# Further settings of the nodes, as the contents of /etc/zraft/zraft.toml.
config: ""
# Further environment variables, as in a container's specification.
env: []

storage:
  size: 20Gi
  # The default is the default StorageClass.
  className: ""

resources:
  requests:
    cpu: 500m
    memory: 1Gi

# The field of the pod that holds its zone. If this or the field is empty, each pod counts as a zone of its own.
zoneField: metadata.labels['topology.kubernetes.io/zone']
# Whether it is `preferred` or `required` that zones have equal numbers of pods, and that no two pods share a machine.
spread:
  zones: preferred
  machines: preferred

# The names of clusters that a starting pod does not wait for.
excludeFromReadiness: []

# The Service for clients.
service:
  type: ClusterIP
  annotations: {}
# Further names and IP addresses at which clients reach the nodes, for their certificates.
certHosts: []
# The DNS domain of Kubernetes. It is part of each node's address, so it cannot change after the installation.
clusterDomain: cluster.local

# Needs the Prometheus Operator.
podMonitor:
  enabled: false
  labels: {}

podAnnotations: {}
podLabels: {}
nodeSelector: {}
tolerations: []
priorityClassName: ""
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault
