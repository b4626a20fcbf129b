# Changes the values that 0.3.0 lacked, on top of values.yaml.
image: { digest: "sha256:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef" }
adminSecret: admin
issuerFormat: cert-manager
adminFormat: cert-manager
envFrom: [{ secretRef: { name: s3 } }]
tmpVolume: { emptyDir: { sizeLimit: 9Gi } }
extraVolumes: [{ name: archive, persistentVolumeClaim: { claimName: archive } }]
extraVolumeMounts: [{ name: archive, mountPath: /archive }]
backup:
  schedule: "*/30 * * * *"
  timeZone: Europe/Berlin
  suspend: true
  volume: { persistentVolumeClaim: { claimName: backups } }
  match: tenant-*
  maxRate: 32MiB
  deadlineSeconds: 1000000
  resources: { limits: { memory: 1Gi } }
service:
  quic: false
  loadBalancerClass: example.com/internal
  loadBalancerSourceRanges: [192.0.2.0/24]
  externalTrafficPolicy: Local
tunnel: { enabled: true }
shortCertHosts: false
fullnameOverride: db
commonLabels: { team: platform, tier: data }
serviceAccountName: archiver
terminationGracePeriodSeconds: 60
initContainers:
  - name: prepare
    image: example/prepare
    securityContext: &restricted { allowPrivilegeEscalation: false, capabilities: { drop: [ALL] } }
extraContainers: [{ name: proxy, image: example/proxy, securityContext: *restricted }]
affinity:
  nodeAffinity:
    requiredDuringSchedulingIgnoredDuringExecution:
      nodeSelectorTerms: [{ matchExpressions: [{ key: fast, operator: Exists }] }]
  podAntiAffinity:
    requiredDuringSchedulingIgnoredDuringExecution: [{ topologyKey: chassis, labelSelector: { matchLabels: { app: noisy } } }]
topologySpreadConstraints: [{ topologyKey: rack, maxSkew: 1, whenUnsatisfiable: ScheduleAnyway }]
securityContext: { readOnlyRootFilesystem: false }
