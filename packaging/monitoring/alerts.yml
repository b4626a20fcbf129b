# Alert rules for Prometheus. docs/reference/alerts.md says what each alert means and what to do.
# The nodes are scraped as the job `zraft`.
# Where Prometheus adds a label `cluster` of its own, it renames zraft's to `exported_cluster`. The rules work with either.
# The optional labels `namespace` and `fleet` tell fleets apart, so every `by` and `on` must keep them.
groups:
  - name: zraft
    rules:
      - alert: ZraftNodeDown
        expr: up{job="zraft"} == 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "Node {{ $labels.instance }} does not answer"

      # A pod that does not run is no target, and has no `up`. So this looks for fleets, and else for namespaces, that had
      # targets within a day. A namespace whose targets have only gained the label `fleet` has not vanished.
      - alert: ZraftNoNodes
        expr: |
          (
            group by (namespace, fleet, cluster) (last_over_time(up{job="zraft",fleet!=""}[1d]))
            unless on (namespace, fleet, cluster) up{job="zraft"} == 1
          ) or on (namespace, cluster) (
            group by (namespace, cluster) (last_over_time(up{job="zraft"}[1d]))
            unless on (namespace, cluster) up{job="zraft"} == 1
          ) or on () absent(up{job="zraft"} == 1)
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "No node{{ with $labels.fleet }} of {{ . }}{{ end }}{{ with $labels.namespace }} in {{ . }}{{ end }} answers"

      - alert: ZraftNoLeader
        expr: max by (namespace, fleet, cluster, exported_cluster) (zraft_cluster_has_leader) == 0
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "Cluster {{ or $labels.exported_cluster $labels.cluster }} has no leader and cannot serve requests"

      - alert: ZraftPeerLost
        expr: max by (namespace, fleet, cluster, exported_cluster) (zraft_cluster_silent_members) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "The leader of cluster {{ or $labels.exported_cluster $labels.cluster }} gets no response from {{ $value }} of its members"

      - alert: ZraftNotReady
        expr: zraft_cluster_ready == 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Node {{ $labels.instance }} does not serve cluster {{ or $labels.exported_cluster $labels.cluster }}"

      - alert: ZraftFollowerBehind
        expr: zraft_cluster_lag_entries > 100000
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "A member of cluster {{ or $labels.exported_cluster $labels.cluster }} is {{ $value }} entries behind"

      - alert: ZraftNoSnapshots
        expr: zraft_cluster_log_bytes > 2 * 1024 * 1024 * 1024
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The log of cluster {{ or $labels.exported_cluster $labels.cluster }} grows on {{ $labels.instance }}: no snapshot is being taken"

      - alert: ZraftBackendDies
        expr: sum by (namespace, fleet, cluster, exported_cluster) (increase(zraft_cluster_faults_total[10m])) > 0
        labels:
          severity: warning
        annotations:
          summary: "The component of cluster {{ or $labels.exported_cluster $labels.cluster }} is crashing on requests"

      # By the time of the failure, since `increase` misses the first one, with which its counter appears.
      - alert: ZraftFunctionFails
        expr: time() - max by (namespace, fleet, cluster, exported_cluster, function) (zraft_function_last_failure_timestamp_seconds) < 300
        labels:
          severity: warning
        annotations:
          summary: "Function {{ $labels.function }} of service {{ or $labels.exported_cluster $labels.cluster }} is failing"

      - alert: ZraftBackendNearlyFull
        expr: max by (namespace, fleet, cluster, exported_cluster) (zraft_cluster_memory_bytes / zraft_cluster_memory_budget_bytes) >= 0.7
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Backend {{ or $labels.exported_cluster $labels.cluster }} uses {{ $value | humanizePercentage }} of its memory budget"

      - alert: ZraftStateNearlyFull
        expr: max by (namespace, fleet, cluster, exported_cluster) (zraft_cluster_state_bytes / zraft_cluster_quota_bytes) >= 0.8
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "Service {{ or $labels.exported_cluster $labels.cluster }} uses {{ $value | humanizePercentage }} of its quota"

      - alert: ZraftArchiveLags
        expr: max by (namespace, fleet, cluster, exported_cluster) (zraft_cluster_archive_lag_seconds) > 60
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The archive of cluster {{ or $labels.exported_cluster $labels.cluster }} is {{ $value | humanizeDuration }} behind"

      - alert: ZraftTimersFail
        expr: max by (namespace, fleet, cluster, exported_cluster) (zraft_cluster_failing_timers) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} timers of service {{ or $labels.exported_cluster $labels.cluster }} are failing"

      - alert: ZraftSessionOrphaned
        expr: min by (namespace, fleet, cluster, exported_cluster) (zraft_cluster_oldest_orphaned_session)
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: 'Backend {{ or $labels.exported_cluster $labels.cluster }} has failed to remove the data of session {{ $value | printf "%.0f" }}'

      - alert: ZraftRequestsFail
        expr: max by (namespace, fleet, cluster, exported_cluster) (zraft_cluster_failing_requests) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} requests of service {{ or $labels.exported_cluster $labels.cluster }} are failing"

      - alert: ZraftPushesFail
        expr: max by (namespace, fleet, cluster, exported_cluster) (zraft_cluster_failing_pushes) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} pushes of cluster {{ or $labels.exported_cluster $labels.cluster }} are failing"

      - alert: ZraftPushStopped
        expr: max by (namespace, fleet, cluster, exported_cluster) (zraft_cluster_stopped_pushes) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} pushes of cluster {{ or $labels.exported_cluster $labels.cluster }} have stopped"

      # One refusal is enough, because some providers never retry.
      - alert: ZraftWebhooksRefused
        expr: time() - max by (namespace, fleet, cluster, exported_cluster, reason) (zraft_last_refused_webhook_timestamp_seconds) < 900
        labels:
          severity: warning
        annotations:
          summary: "Webhooks for cluster {{ or $labels.exported_cluster $labels.cluster }} were refused: {{ $labels.reason }}"

      # No metric counts the events that wait for a paused push, so writes stand in for them.
      - alert: ZraftSendingPaused
        expr: max by (namespace, fleet, cluster, exported_cluster) (zraft_cluster_sending_paused) == 1 and (max by (namespace, fleet, cluster, exported_cluster) (zraft_cluster_pending_requests) > 0 or max by (namespace, fleet, cluster, exported_cluster) (increase(zraft_cluster_writes_total[30m])) > 0)
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Cluster {{ or $labels.exported_cluster $labels.cluster }} sends no requests or pushes until an operator allows it"

      - alert: ZraftDiskNearlyFull
        expr: zraft_disk_free_bytes / zraft_disk_size_bytes < 0.1 or zraft_disk_free_bytes < on (namespace, fleet, cluster, instance) group_left () 4 * zraft_disk_min_free_bytes
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The disk of {{ $labels.folder }} on {{ $labels.instance }} is nearly full"

      - alert: ZraftDiskFull
        expr: zraft_disk_full == 1
        labels:
          severity: critical
        annotations:
          summary: "Node {{ $labels.instance }} refuses writes: its disk is full"

      - alert: ZraftMemoryNearlyFull
        expr: zraft_memory_demand_bytes / zraft_memory_limit_bytes >= 0.7
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The memory of {{ $labels.instance }} is nearly full"

      - alert: ZraftMemoryFull
        expr: zraft_memory_full == 1
        labels:
          severity: critical
        annotations:
          summary: "Node {{ $labels.instance }} refuses new peers and writes to clusters that grow: its memory is full"

      - alert: ZraftSlowDisk
        expr: histogram_quantile(0.99, sum by (namespace, fleet, cluster, instance, le) (rate(zraft_fsync_duration_seconds_bucket[5m]))) > 0.25
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Syncs take up to {{ $value | humanizeDuration }} on {{ $labels.instance }}"

      - alert: ZraftThreadBusy
        expr: rate(zraft_thread_busy_seconds_total[5m]) > 0.85
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The thread {{ $labels.thread }} of {{ $labels.instance }} is {{ $value | humanizePercentage }} busy"

      - alert: ZraftApplyBusy
        expr: rate(zraft_cluster_apply_seconds_total[5m]) > 0.85
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Cluster {{ or $labels.exported_cluster $labels.cluster }} applies entries {{ $value | humanizePercentage }} of the time on {{ $labels.instance }}"

      - alert: ZraftOverloaded
        expr: rate(zraft_cluster_shed_requests_total[3m]) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Cluster {{ or $labels.exported_cluster $labels.cluster }} refuses {{ $value | humanize }} requests a second on {{ $labels.instance }}"

      - alert: ZraftCertificateExpires
        expr: zraft_certificate_expiry_timestamp_seconds - time() < 14 * 24 * 3600
        labels:
          severity: warning
        annotations:
          summary: "The certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"

      - alert: ZraftClientCertificateExpires
        expr: zraft_client_certificate_expiry_timestamp_seconds - time() < 14 * 24 * 3600
        labels:
          severity: warning
        annotations:
          summary: "The certificate of a client of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"

      - alert: ZraftCaExpires
        expr: zraft_ca_expiry_timestamp_seconds - time() < 180 * 24 * 3600
        labels:
          severity: warning
        annotations:
          summary: "The CA of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"

      - alert: ZraftRevocationListExpires
        expr: zraft_crl_expiry_timestamp_seconds - time() < 24 * 3600
        labels:
          severity: warning
        annotations:
          summary: "A revocation list of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"

      - alert: ZraftRevocationListsDiffer
        expr: zraft_crl_differing_nodes > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The revocation lists of {{ $labels.instance }} differ from those of {{ $value }} nodes"

      - alert: ZraftLogTimeAhead
        expr: zraft_log_time_ahead_seconds > 60
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The time of a cluster on {{ $labels.instance }} is {{ $value | humanizeDuration }} ahead"

      - alert: ZraftClockWrong
        expr: abs(zraft_clock_offset_seconds) > 5
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The clock of {{ $labels.instance }} is {{ $value }} s off"

      - alert: ZraftWarning
        expr: zraft_warnings > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "`zraft status` has {{ $value }} warnings for {{ $labels.instance }}"
