apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "zraft.name" . }}
  labels: {{- include "zraft.labels" . | nindent 4 }}
spec:
  # However many nodes there are, any two of them can be the majority of a cluster.
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "zraft.selector" . | nindent 6 }}
