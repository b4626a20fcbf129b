{{- $name := include "zraft.name" . -}}
{{- $nodesHost := include "zraft.nodesHost" . -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "zraft.labels" . | nindent 4 }}
spec:
  replicas: {{ int .Values.nodes }}
  serviceName: {{ $name }}-nodes
  # After a full stop, no pod becomes ready before others run. Rollouts still replace one pod at a time.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- include "zraft.selector" . | nindent 6 }}
  # Nothing in the template depends on `nodes`, so growing and shrinking restart no pod.
  template:
    metadata:
      labels: {{- include "zraft.podLabels" (list . (include "zraft.selector" . | fromYaml)) | nindent 8 }}
      annotations:
        # Each pod carries its own settings. With a ConfigMap, a container that restarts during a rollout would get the
        # new settings without the Secrets and volumes that they need.
        zraft/config: {{ .Values.config | default "" | quote }}
        {{- $evictable := dict "cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes" "tmp" }}
        {{- mergeOverwrite $evictable (.Values.podAnnotations | default dict) | toYaml | nindent 8 }}
    spec:
      {{- include "zraft.pod" . | nindent 6 }}
      terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds | default 30 | int }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: {{ eq .Values.spread.zones "required" | ternary "DoNotSchedule" "ScheduleAnyway" }}
          labelSelector:
            matchLabels: {{- include "zraft.selector" . | nindent 14 }}
        {{- with .Values.topologySpreadConstraints }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      affinity: {{- include "zraft.affinity" . | nindent 8 }}
      {{- with .Values.initContainers }}
      initContainers: {{- toYaml . | nindent 8 }}
      {{- end }}
      containers:
        - name: zraft
          {{- include "zraft.container" . | nindent 10 }}
          resources: {{- toYaml .Values.resources | nindent 12 }}
          ports:
            - { name: quic, containerPort: 7400, protocol: UDP }
            - { name: snapshots, containerPort: 7401, protocol: UDP }
            - { name: https, containerPort: 7480, protocol: TCP }
          # The image sets the UDP ports and the data directory.
          env:
            - { name: POD_NAME, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
            - { name: ZRAFT_NODE, value: "$(POD_NAME).{{ $nodesHost }}:7400" }
            - { name: ZRAFT_SEED_NODES, value: "{{ $nodesHost }}:7400" }
            {{- with .Values.zoneField }}
            - { name: ZRAFT_ZONE, valueFrom: { fieldRef: { fieldPath: {{ quote . }} } } }
            {{- end }}
            - { name: ZRAFT_HTTP_ADDR, value: "[::]:7480" }
            # The probes and the PodMonitor use HTTPS, whatever `config` says.
            - { name: ZRAFT_HTTP_TLS, value: "on" }
            - { name: ZRAFT_ISSUER, value: /etc/zraft/issuer.pem }
            - { name: ZRAFT_CERT_HOSTS, value: {{ include "zraft.certHosts" . | quote }} }
            - { name: ZRAFT_CONFIG, value: /etc/zraft/zraft.toml }
            {{- if (.Values.tunnel | default dict).enabled }}
            # `kubectl port-forward` connects from inside the pod. It refuses the number of a UDP port above.
            - { name: ZRAFT_TUNNEL_LISTEN, value: "127.0.0.1:7410" }
            {{- end }}
            # For commands that run through `kubectl exec`.
            - { name: ZRAFT_NODES, value: $(ZRAFT_NODE) }
            - { name: ZRAFT_CERTS, value: /etc/zraft }
            {{- with .Values.env }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          {{- with .Values.envFrom }}
          envFrom: {{- toYaml . | nindent 12 }}
          {{- end }}
          # Rollouts, the disruption budget and the Service all follow the pod's one condition Ready. The first two
          # need /readyz after a start. But one cluster without a majority fails /readyz on all its nodes, and must not
          # empty the Service. So a pod has to pass /readyz once, and from then on /servingz.
          startupProbe:
            httpGet:
              path: "/readyz{{ with .Values.excludeFromReadiness }}?exclude={{ join "," . }}{{ end }}"
              port: https
              scheme: HTTPS
            periodSeconds: 2
            timeoutSeconds: 5
            # Never give up: a restart does not help a node catch up, and would interrupt its other clusters.
            failureThreshold: 2147483647
          readinessProbe:
            httpGet: { path: /servingz, port: https, scheme: HTTPS }
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 3
          livenessProbe:
            httpGet: { path: /livez, port: https, scheme: HTTPS }
            periodSeconds: 10
            timeoutSeconds: 10
            failureThreshold: 6
          lifecycle:
            # New connections keep arriving until every machine has removed the pod from the Service.
            preStop:
              sleep: { seconds: 5 }
          volumeMounts:
            - { name: data, mountPath: /var/lib/zraft }
            - { name: config, mountPath: /etc/zraft, readOnly: true }
            - { name: tmp, mountPath: /tmp }
            {{- with .Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
        {{- with .Values.extraContainers }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      volumes:
        - name: config
          projected:
            defaultMode: 0440
            sources:
              - downwardAPI:
                  items: [{ path: zraft.toml, fieldRef: { fieldPath: "metadata.annotations['zraft/config']" } }]
              - secret:
                  name: {{ .Values.issuerSecret | quote }}
              {{- if eq .Values.issuerFormat "cert-manager" }}
                  items:
                    - { key: tls.crt, path: issuer.pem }
                    - { key: tls.key, path: issuer-key.pem }
                    - { key: ca.crt, path: ca.pem }
              - secret:
                  name: {{ .Values.issuerSecret | quote }}
                  items: [{ key: crl.pem, path: crl.pem }]
                  optional: true
              {{- end }}
              {{- if .Values.adminSecret }}
              - secret:
                  {{- include "zraft.adminSource" . | nindent 18 }}
                  optional: true
              {{- end }}
              {{- range .Values.extraSecrets }}
              - secret: { name: {{ quote . }} }
              {{- end }}
        {{- include "zraft.tmpVolume" . | nindent 8 }}
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  # Kubernetes keeps these claims when their pods go, so shrinking and uninstalling can be undone.
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.storage.size }}
