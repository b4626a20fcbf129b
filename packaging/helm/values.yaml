# docs/reference/helm.md explains these values.

# The number of pods. Each is one node, with a volume of its own.
nodes: 3
# To lower `nodes`, run `zraft drain` first, and list the numbers of the drained pods here, such as [3, 4, 5].
drained: []

# Built from packaging/Containerfile.
image:
  repository: zraft
  # The default is the chart's appVersion.
  tag: ""
  digest: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# The keys of these Secrets become files in /etc/zraft.
# Required. Holds issuer.pem and ca.pem, and crl.pem once something is revoked.
issuerSecret: zraft-issuer
# Holds admin.pem and admin-key.pem, for commands that you run with `kubectl exec`. It need not exist.
adminSecret: zraft-admin
# `cert-manager` if that Secret has the keys tls.crt, tls.key and ca.crt instead.
issuerFormat: zraft
adminFormat: zraft
# Hold further files, such as the keys that verify tokens, and the secrets of endpoints and webhooks.
extraSecrets: []

# Further settings of the nodes, as the contents of /etc/zraft/zraft.toml.
config: ""
# Further environment variables, as in a container's specification.
env: []
envFrom: []

storage:
  size: 20Gi
  # The default is the default StorageClass.
  className: ""
# The source of the volume for /tmp, where restores need room. The default is an emptyDir.
tmpVolume: {}
# Such as a shared directory for archives.
extraVolumes: []
extraVolumeMounts: []

# A CronJob that backs up the clusters. See docs/operating/kubernetes-backups.md.
backup:
  # Such as "0 3 * * *". If this is empty, there is no CronJob.
  schedule: ""
  timeZone: Etc/UTC
  suspend: false
  # The source of a volume, such as { persistentVolumeClaim: { claimName: zraft-backups } }.
  volume: {}
  match: "*"
  maxRate: ""
  deadlineSeconds: 21600
  resources: {}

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
  # Its ports. Some load balancers cannot have both UDP and TCP.
  quic: true
  https: true
  loadBalancerClass: ""
  loadBalancerSourceRanges: []
  externalTrafficPolicy: ""
# Further names and IP addresses at which clients reach the nodes, for their certificates.
certHosts: []
# Whether the certificates also have localhost and the short names of the Services, which name constraints can forbid.
shortCertHosts: true
# The DNS domain of Kubernetes. It is part of each node's address, so it cannot change after the installation.
clusterDomain: cluster.local
# Replaces the name of the StatefulSet and the Services. It cannot change after the installation either.
fullnameOverride: ""

# Whether each pod accepts tunnels on TCP port 7410 of its loopback interface, so that commands work through
# `kubectl port-forward`. See docs/operating/tunnels.md.
tunnel:
  enabled: false

# Needs the Prometheus Operator.
podMonitor:
  enabled: false
  labels: {}

commonLabels: {}
podAnnotations: {}
podLabels: {}
nodeSelector: {}
tolerations: []
priorityClassName: ""
serviceAccountName: ""
terminationGracePeriodSeconds: 30
initContainers: []
extraContainers: []
# These two add to the rules of `spread`.
affinity: {}
topologySpreadConstraints: []
# Overrides fields of the container's context, which has a read-only root and no privileges.
securityContext: {}
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault
