{{- /*
Renders nothing. Fails if an upgrade would remove a pod that `drained` does not list: two pods can be a majority.
*/ -}}
{{- $name := include "zraft.name" . -}}
{{- $nodes := int .Values.nodes -}}

{{- /* A list that outlived its use would also confirm the next removal of the same pods. */ -}}
{{- $drained := list -}}
{{- range .Values.drained -}}
  {{- if lt (int .) $nodes -}}
    {{- fail (printf "`drained` lists pod %d, which nodes=%d keeps. Clear the list with --set-json 'drained=[]'." (int .) $nodes) -}}
  {{- end -}}
  {{- $drained = append $drained (int .) -}}
{{- end -}}

{{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace $name | dig "spec" "replicas" 0 | int -}}
{{- $removed := untilStep $nodes $running 1 -}}
{{- range $removed -}}
  {{- if not (has . $drained) -}}
    {{- $addresses := list -}}
    {{- range $removed -}}
      {{- $addresses = append $addresses (printf "%s-%d.%s:7400" $name . (include "zraft.nodesHost" $)) -}}
    {{- end -}}
    {{- $problem := printf "Going from %d to %d nodes can take the majority from clusters." $running $nodes -}}
    {{- $drain := printf "First run `zraft drain %s`." (join " " $addresses) -}}
    {{- fail (printf "%s %s Then upgrade with --set 'drained={%s}'." $problem $drain (join "," $removed)) -}}
  {{- end -}}
{{- end -}}
