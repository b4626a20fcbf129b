{{/* The name of the StatefulSet and of the Service for clients. */}}
{{- define "zraft.name" -}}
{{- $name := ternary .Release.Name (printf "%s-zraft" .Release.Name) (contains "zraft" .Release.Name) -}}
{{- if gt (len $name) 52 -}}
{{- fail (printf "Kubernetes creates no pods for the name %s, which exceeds 52 characters. Shorten the release's name." $name) -}}
{{- end -}}
{{- $name -}}
{{- end }}

{{/* The DNS name of the headless Service. Each pod has a name below it. */}}
{{- define "zraft.nodesHost" -}}
{{ include "zraft.name" . }}-nodes.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/* Every name at which a client can reach a node, other than the node's own. */}}
{{- define "zraft.certHosts" -}}
{{- $hosts := list -}}
{{- $name := include "zraft.name" . -}}
{{- range $service := list $name (printf "%s-nodes" $name) -}}
{{- $short := printf "%s.%s" $service $.Release.Namespace -}}
{{- $hosts = concat $hosts (list $service $short (printf "%s.svc" $short) (printf "%s.svc.%s" $short $.Values.clusterDomain)) -}}
{{- end -}}
{{- concat $hosts (.Values.certHosts | default list) | join "," -}}
{{- end }}

{{- define "zraft.selector" -}}
app.kubernetes.io/name: zraft
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "zraft.labels" -}}
{{ include "zraft.selector" . }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ .Chart.Name }}-{{ .Chart.Version }}
{{- end }}
