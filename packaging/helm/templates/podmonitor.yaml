{{- if .Values.podMonitor.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ include "zraft.name" . }}
  labels:
    {{- include "zraft.labels" . | nindent 4 }}
    {{- with .Values.podMonitor.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  # The alerts need the job `zraft`.
  jobLabel: app.kubernetes.io/name
  selector:
    matchLabels: {{- include "zraft.selector" . | nindent 6 }}
  podMetricsEndpoints:
    - port: https
      scheme: https
      tlsConfig:
        serverName: {{ include "zraft.nodesHost" . }}
        ca:
          secret: { name: {{ .Values.issuerSecret | quote }}, key: ca.pem }
      relabelings:
        # A pod's IP address changes with each restart.
        - { action: replace, sourceLabels: [__meta_kubernetes_pod_name], targetLabel: instance }
{{- end }}
