apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "zraft.name" . }}
  labels: {{- include "zraft.labels" . | nindent 4 }}
data:
  zraft.toml: {{ .Values.config | default "" | quote }}
