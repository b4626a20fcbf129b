# promtool test rules alerts-test.yml
rule_files:
  - alerts.yml

evaluation_interval: 15s

tests:
  - name: all is well
    interval: 15s
    input_series:
      - { series: 'up{job="zraft",instance="a"}', values: '1x80' }
      - { series: 'zraft_cluster_has_leader{cluster="kv",instance="a"}', values: '1x80' }
      - { series: 'zraft_cluster_ready{cluster="kv",instance="a"}', values: '1x80' }
      - { series: 'zraft_cluster_silent_members{cluster="kv",instance="a"}', values: '0x80' }
      - { series: 'zraft_cluster_lag_entries{cluster="kv",instance="a"}', values: '10x80' }
      - { series: 'zraft_cluster_log_bytes{cluster="kv",instance="a"}', values: '1000000x80' }
      - { series: 'zraft_cluster_faults_total{cluster="kv",instance="a"}', values: '2x80' }
      - { series: 'zraft_cluster_memory_bytes{cluster="kv",instance="a"}', values: '690x80' }
      - { series: 'zraft_cluster_memory_budget_bytes{cluster="kv",instance="a"}', values: '1000x80' }
      - { series: 'zraft_cluster_state_bytes{cluster="shop",instance="a"}', values: '790x80' }
      - { series: 'zraft_cluster_quota_bytes{cluster="shop",instance="a"}', values: '1000x80' }
      - { series: 'zraft_cluster_failing_timers{cluster="shop",instance="a"}', values: '0x80' }
      - { series: 'zraft_cluster_sending_paused{cluster="shop",instance="a"}', values: '0x80' }
      - { series: 'zraft_cluster_pending_requests{cluster="shop",instance="a"}', values: '5x80' }
      - { series: 'zraft_cluster_writes_total{cluster="shop",instance="a"}', values: '0+1x80' }
      - { series: 'zraft_cluster_failing_requests{cluster="shop",instance="a"}', values: '0x80' }
      - { series: 'zraft_cluster_failing_pushes{cluster="shop",instance="a"}', values: '0x80' }
      - { series: 'zraft_cluster_stopped_pushes{cluster="shop",instance="a"}', values: '0x80' }
      - { series: 'zraft_cluster_sending_paused{cluster="copy",instance="a"}', values: '1x80' }
      - { series: 'zraft_cluster_pending_requests{cluster="copy",instance="a"}', values: '0x80' }
      - { series: 'zraft_cluster_writes_total{cluster="copy",instance="a"}', values: '7x80' }
      - { series: 'zraft_disk_free_bytes{folder="log_dir",instance="a"}', values: '50000000000x80' }
      - { series: 'zraft_disk_size_bytes{folder="log_dir",instance="a"}', values: '100000000000x80' }
      - { series: 'zraft_disk_min_free_bytes{instance="a"}', values: '67108864x80' }
      - { series: 'zraft_disk_full{instance="a"}', values: '0x80' }
      - { series: 'zraft_certificate_expiry_timestamp_seconds{instance="a"}', values: '31536000x80' }
      - { series: 'zraft_client_certificate_expiry_timestamp_seconds{instance="a"}', values: '31536000x80' }
      - { series: 'zraft_ca_expiry_timestamp_seconds{instance="a"}', values: '31536000x80' }
      - { series: 'zraft_crl_expiry_timestamp_seconds{instance="a"}', values: '604800x80' }
      - { series: 'zraft_crl_differing_nodes{instance="a"}', values: '0x80' }
      - { series: 'zraft_log_time_ahead_seconds{instance="a"}', values: '0x80' }
      - { series: 'zraft_clock_offset_seconds{instance="a"}', values: '-0.01x80' }
      - { series: 'zraft_warnings{instance="a"}', values: '0x80' }
      - { series: 'zraft_fsync_duration_seconds_bucket{instance="a",le="0.001"}', values: '0+100x80' }
      - { series: 'zraft_fsync_duration_seconds_bucket{instance="a",le="+Inf"}', values: '0+100x80' }
    promql_expr_test:
      - expr: count(ALERTS) or vector(0)
        eval_time: 20m
        exp_samples:
          - { labels: '{}', value: 0 }

  - name: no leader, while one node is down
    interval: 15s
    input_series:
      - { series: 'up{job="zraft",instance="a"}', values: '1x20' }
      - { series: 'up{job="zraft",instance="b"}', values: '1 1 0x18' }
      - { series: 'zraft_cluster_has_leader{cluster="kv",instance="a"}', values: '1 1 0x18' }
      - { series: 'zraft_cluster_has_leader{cluster="kv",instance="b"}', values: '1 1 stale' }
      - { series: 'zraft_cluster_has_leader{cluster="other",instance="a"}', values: '1x20' }
    alert_rule_test:
      - alertname: ZraftNoLeader
        eval_time: 45s
        exp_alerts: []
      - alertname: ZraftNoLeader
        eval_time: 2m
        exp_alerts:
          - exp_labels: { severity: critical, cluster: kv }
            exp_annotations: { summary: "Cluster kv has no leader and cannot serve requests" }
      - alertname: ZraftNodeDown
        eval_time: 2m
        exp_alerts:
          - exp_labels: { severity: warning, job: zraft, instance: b }
            exp_annotations: { summary: "Node b does not answer" }

  - name: a peer is lost
    interval: 15s
    input_series:
      - { series: 'zraft_cluster_silent_members{cluster="kv",instance="a"}', values: '0 0 1x18' }
    alert_rule_test:
      - alertname: ZraftPeerLost
        eval_time: 2m
        exp_alerts:
          - exp_labels: { severity: warning, cluster: kv }
            exp_annotations: { summary: "The leader of cluster kv gets no response from 1 of its members" }

  - name: disks that are nearly full, by share and by what a node needs
    interval: 15s
    input_series:
      - { series: 'zraft_disk_free_bytes{folder="log_dir",instance="a"}', values: '9000000000x40' }
      - { series: 'zraft_disk_size_bytes{folder="log_dir",instance="a"}', values: '100000000000x40' }
      - { series: 'zraft_disk_min_free_bytes{instance="a"}', values: '67108864x40' }
      - { series: 'zraft_disk_free_bytes{folder="log_dir",instance="b"}', values: '200000000x40' }
      - { series: 'zraft_disk_size_bytes{folder="log_dir",instance="b"}', values: '1000000000x40' }
      - { series: 'zraft_disk_min_free_bytes{instance="b"}', values: '67108864x40' }
    alert_rule_test:
      - alertname: ZraftDiskNearlyFull
        eval_time: 6m
        exp_alerts:
          - exp_labels: { severity: warning, folder: log_dir, instance: a }
            exp_annotations: { summary: "The disk of log_dir on a is nearly full" }
          - exp_labels: { severity: warning, folder: log_dir, instance: b }
            exp_annotations: { summary: "The disk of log_dir on b is nearly full" }

  - name: one thread and one cluster are busy, and the others are not
    interval: 1m
    input_series:
      - { series: 'zraft_thread_busy_seconds_total{thread="event_loop",instance="a"}', values: '0+54x20' }
      - { series: 'zraft_thread_busy_seconds_total{thread="io",instance="a"}', values: '0+48x20' }
      - { series: 'zraft_cluster_apply_seconds_total{cluster="shop",instance="a"}', values: '0+57x20' }
      - { series: 'zraft_cluster_apply_seconds_total{cluster="kv",instance="a"}', values: '0+6x20' }
    alert_rule_test:
      - alertname: ZraftThreadBusy
        eval_time: 18m
        exp_alerts:
          - exp_labels: { severity: warning, thread: event_loop, instance: a }
            exp_annotations: { summary: "The thread event_loop of a is 90% busy" }
      - alertname: ZraftApplyBusy
        eval_time: 18m
        exp_alerts:
          - exp_labels: { severity: warning, cluster: shop, instance: a }
            exp_annotations: { summary: "Cluster shop applies entries 95% of the time on a" }

  - name: one cluster keeps refusing requests, and another had a burst
    interval: 1m
    input_series:
      - { series: 'zraft_cluster_shed_requests_total{cluster="shop",instance="a"}', values: '0+120x10' }
      - { series: 'zraft_cluster_shed_requests_total{cluster="kv",instance="a"}', values: '0x2 5000x8' }
    alert_rule_test:
      - alertname: ZraftOverloaded
        eval_time: 9m
        exp_alerts:
          - exp_labels: { severity: warning, cluster: shop, instance: a }
            exp_annotations: { summary: "Cluster shop refuses 2 requests a second on a" }

  - name: a certificate near its end
    interval: 15s
    input_series:
      # The test clock starts at the Unix epoch, so ten days are left.
      - { series: 'zraft_certificate_expiry_timestamp_seconds{instance="a"}', values: '864060x10' }
      - { series: 'zraft_certificate_expiry_timestamp_seconds{instance="b"}', values: '31536000x10' }
    alert_rule_test:
      - alertname: ZraftCertificateExpires
        eval_time: 1m
        exp_alerts:
          - exp_labels: { severity: warning, instance: a }
            exp_annotations: { summary: "The certificate of a expires in 10d 0h 0m 0s" }

  - name: a client's certificate, the CA and a revocation list near their ends
    interval: 15s
    input_series:
      - { series: 'zraft_client_certificate_expiry_timestamp_seconds{instance="a"}', values: '864060x10' }
      - { series: 'zraft_ca_expiry_timestamp_seconds{instance="a"}', values: '8640060x10' }
      - { series: 'zraft_crl_expiry_timestamp_seconds{instance="a"}', values: '7260x10' }
    alert_rule_test:
      - alertname: ZraftClientCertificateExpires
        eval_time: 1m
        exp_alerts:
          - exp_labels: { severity: warning, instance: a }
            exp_annotations: { summary: "The certificate of a client of a expires in 10d 0h 0m 0s" }
      - alertname: ZraftCaExpires
        eval_time: 1m
        exp_alerts:
          - exp_labels: { severity: warning, instance: a }
            exp_annotations: { summary: "The CA of a expires in 100d 0h 0m 0s" }
      - alertname: ZraftRevocationListExpires
        eval_time: 1m
        exp_alerts:
          - exp_labels: { severity: warning, instance: a }
            exp_annotations: { summary: "A revocation list of a expires in 2h 0m 0s" }

  - name: revocation lists that differ for longer than a slow rollout
    interval: 15s
    input_series:
      - { series: 'zraft_crl_differing_nodes{instance="a"}', values: '2x60' }
      - { series: 'zraft_crl_differing_nodes{instance="b"}', values: '1x30 0x30' }
    alert_rule_test:
      - alertname: ZraftRevocationListsDiffer
        eval_time: 7m
        exp_alerts: []
      - alertname: ZraftRevocationListsDiffer
        eval_time: 11m
        exp_alerts:
          - exp_labels: { severity: warning, instance: a }
            exp_annotations: { summary: "The revocation lists of a differ from those of 2 nodes" }

  - name: a log whose time is ahead, and one that is only slightly so
    interval: 15s
    input_series:
      - { series: 'zraft_log_time_ahead_seconds{instance="a"}', values: '2592000x30' }
      - { series: 'zraft_log_time_ahead_seconds{instance="b"}', values: '20x30' }
    alert_rule_test:
      - alertname: ZraftLogTimeAhead
        eval_time: 6m
        exp_alerts:
          - exp_labels: { severity: warning, instance: a }
            exp_annotations: { summary: "The time of a cluster on a is 30d 0h 0m 0s ahead" }

  - name: a component that dies, on the first fault as well
    interval: 15s
    input_series:
      - { series: 'zraft_cluster_faults_total{cluster="kv",instance="a"}', values: '0x10 1x10' }
    alert_rule_test:
      - alertname: ZraftBackendDies
        eval_time: 4m
        exp_alerts:
          - exp_labels: { severity: warning, cluster: kv }
            exp_annotations: { summary: "The component of cluster kv is crashing on requests" }

  - name: a backend near its memory budget, until that is raised
    interval: 15s
    input_series:
      - { series: 'zraft_cluster_memory_bytes{cluster="kv",instance="a"}', values: '750x40' }
      - { series: 'zraft_cluster_memory_budget_bytes{cluster="kv",instance="a"}', values: '1000x28 2000x12' }
    alert_rule_test:
      - alertname: ZraftBackendNearlyFull
        eval_time: 6m
        exp_alerts:
          - exp_labels: { severity: warning, cluster: kv }
            exp_annotations: { summary: "Backend kv uses 75% of its memory budget" }
      - alertname: ZraftBackendNearlyFull
        eval_time: 9m
        exp_alerts: []

  - name: a service near its quota, until that is raised
    interval: 15s
    input_series:
      - { series: 'zraft_cluster_state_bytes{cluster="shop",instance="a"}', values: '850x20' }
      - { series: 'zraft_cluster_quota_bytes{cluster="shop",instance="a"}', values: '1000x10 2000x10' }
      - { series: 'zraft_cluster_state_bytes{cluster="shop",instance="b"}', values: '840x20' }
      - { series: 'zraft_cluster_quota_bytes{cluster="shop",instance="b"}', values: '1000x10 2000x10' }
    alert_rule_test:
      - alertname: ZraftStateNearlyFull
        eval_time: 2m
        exp_alerts:
          - exp_labels: { severity: warning, cluster: shop }
            exp_annotations: { summary: "Service shop uses 85% of its quota" }
      - alertname: ZraftStateNearlyFull
        eval_time: 4m
        exp_alerts: []

  - name: a function fails once on all nodes, and another in a service whose label was renamed
    interval: 15s
    input_series:
      - { series: 'zraft_function_last_failure_timestamp_seconds{cluster="shop",function="pay",kind="command",instance="a"}', values: '_x8 115x40' }
      - { series: 'zraft_function_last_failure_timestamp_seconds{cluster="shop",function="pay",kind="command",instance="b"}', values: '_x8 115x40' }
      - { series: 'zraft_function_last_failure_timestamp_seconds{cluster="prod",exported_cluster="seats",function="free",kind="query",instance="a"}', values: '_x32 475x16' }
    alert_rule_test:
      - alertname: ZraftFunctionFails
        eval_time: 1m
        exp_alerts: []
      - alertname: ZraftFunctionFails
        eval_time: 3m
        exp_alerts:
          - exp_labels: { severity: warning, cluster: shop, function: pay }
            exp_annotations: { summary: "Function pay of service shop is failing" }
      - alertname: ZraftFunctionFails
        eval_time: 9m
        exp_alerts:
          - exp_labels: { severity: warning, cluster: prod, exported_cluster: seats, function: free }
            exp_annotations: { summary: "Function free of service seats is failing" }

  - name: an archive that stays behind across a change of leaders, but none that catches up
    interval: 15s
    input_series:
      - { series: 'zraft_cluster_archive_lag_seconds{cluster="shop",instance="a"}', values: '0+15x12 stale' }
      - { series: 'zraft_cluster_archive_lag_seconds{cluster="shop",instance="b"}', values: '_x13 195+15x27' }
      - { series: 'zraft_cluster_archive_lag_seconds{cluster="other",instance="a"}', values: '0+15x16 2x24' }
    alert_rule_test:
      - alertname: ZraftArchiveLags
        eval_time: 8m
        exp_alerts:
          - exp_labels: { severity: warning, cluster: shop }
            exp_annotations: { summary: "The archive of cluster shop is 8m 0s behind" }

  - name: timers that keep failing, but none that succeed at a retry
    interval: 15s
    input_series:
      - { series: 'zraft_cluster_failing_timers{cluster="shop",instance="a"}', values: '2x40' }
      - { series: 'zraft_cluster_failing_timers{cluster="other",instance="a"}', values: '0x20 1 1 1 1 0x16' }
    alert_rule_test:
      - alertname: ZraftTimersFail
        eval_time: 6m
        exp_alerts:
          - exp_labels: { severity: warning, cluster: shop }
            exp_annotations: { summary: "2 timers of service shop are failing" }

  - name: the data of a session remains, until an upgrade removes it
    interval: 15s
    input_series:
      - { series: 'zraft_cluster_oldest_orphaned_session{cluster="jobs",instance="a"}', values: '123456789x20 stale' }
    alert_rule_test:
      - alertname: ZraftSessionOrphaned
        eval_time: 2m
        exp_alerts:
          - exp_labels: { severity: warning, cluster: jobs }
            exp_annotations: { summary: "Backend jobs has failed to remove the data of session 123456789" }
      - alertname: ZraftSessionOrphaned
        eval_time: 6m
        exp_alerts: []

  - name: requests and pushes fail, also after a change of the leader
    interval: 15s
    input_series:
      - { series: 'zraft_cluster_failing_requests{cluster="shop",instance="a"}', values: '3x20 stale' }
      - { series: 'zraft_cluster_failing_requests{cluster="shop",instance="b"}', values: '_x21 4x40' }
      - { series: 'zraft_cluster_failing_pushes{cluster="shop",instance="a"}', values: '2x60' }
      - { series: 'zraft_cluster_stopped_pushes{cluster="prod",exported_cluster="kv",instance="a"}', values: '2x60' }
    alert_rule_test:
      - alertname: ZraftRequestsFail
        eval_time: 9m
        exp_alerts: []
      - alertname: ZraftRequestsFail
        eval_time: 11m
        exp_alerts:
          - exp_labels: { severity: warning, cluster: shop }
            exp_annotations: { summary: "4 requests of service shop are failing" }
      - alertname: ZraftPushesFail
        eval_time: 11m
        exp_alerts:
          - exp_labels: { severity: warning, cluster: shop }
            exp_annotations: { summary: "2 pushes of cluster shop are failing" }
      - alertname: ZraftPushStopped
        eval_time: 2m
        exp_alerts:
          - exp_labels: { severity: warning, cluster: prod, exported_cluster: kv }
            exp_annotations: { summary: "2 pushes of cluster kv have stopped" }

  - name: sending is paused, with a pending request or with writes
    interval: 15s
    input_series:
      - { series: 'zraft_cluster_sending_paused{cluster="shop",instance="a"}', values: '1x60' }
      - { series: 'zraft_cluster_pending_requests{cluster="shop",instance="a"}', values: '1x60' }
      - { series: 'zraft_cluster_sending_paused{cluster="prod",exported_cluster="kv",instance="a"}', values: '1x60' }
      - { series: 'zraft_cluster_pending_requests{cluster="prod",exported_cluster="kv",instance="a"}', values: '0x60' }
      - { series: 'zraft_cluster_writes_total{cluster="prod",exported_cluster="kv",instance="a"}', values: '0+1x60' }
    alert_rule_test:
      - alertname: ZraftSendingPaused
        eval_time: 11m
        exp_alerts:
          - exp_labels: { severity: warning, cluster: shop }
            exp_annotations: { summary: "Cluster shop sends no requests or pushes until an operator allows it" }
          - exp_labels: { severity: warning, cluster: prod, exported_cluster: kv }
            exp_annotations: { summary: "Cluster kv sends no requests or pushes until an operator allows it" }

  - name: Prometheus has added its own label cluster, and renamed zraft's
    interval: 15s
    input_series:
      - { series: 'zraft_cluster_has_leader{cluster="prod",exported_cluster="kv",instance="a"}', values: '0x60' }
      - { series: 'zraft_cluster_has_leader{cluster="prod",exported_cluster="other",instance="a"}', values: '1x60' }
      - { series: 'zraft_cluster_has_leader{cluster="staging",exported_cluster="kv",instance="a"}', values: '1x60' }
      - { series: 'zraft_cluster_silent_members{cluster="prod",exported_cluster="kv",instance="a"}', values: '1x60' }
      - { series: 'zraft_cluster_ready{cluster="prod",exported_cluster="kv",instance="a"}', values: '0x60' }
      - { series: 'zraft_cluster_lag_entries{cluster="prod",exported_cluster="kv",instance="a"}', values: '200000x60' }
      - { series: 'zraft_cluster_log_bytes{cluster="prod",exported_cluster="kv",instance="a"}', values: '3000000000x60' }
      - { series: 'zraft_cluster_faults_total{cluster="prod",exported_cluster="kv",instance="a"}', values: '0+1x60' }
      - { series: 'zraft_cluster_state_bytes{cluster="prod",exported_cluster="kv",instance="a"}', values: '900x60' }
      - { series: 'zraft_cluster_quota_bytes{cluster="prod",exported_cluster="kv",instance="a"}', values: '1000x60' }
      - { series: 'zraft_cluster_failing_timers{cluster="prod",exported_cluster="kv",instance="a"}', values: '2x60' }
      - { series: 'zraft_disk_free_bytes{cluster="prod",folder="log_dir",instance="a"}', values: '100x60' }
      - { series: 'zraft_disk_min_free_bytes{cluster="prod",instance="a"}', values: '50x60' }
      - { series: 'zraft_disk_min_free_bytes{cluster="staging",instance="a"}', values: '50x60' }
    alert_rule_test:
      - alertname: ZraftNoLeader
        eval_time: 12m
        exp_alerts:
          - exp_labels: { severity: critical, cluster: prod, exported_cluster: kv }
            exp_annotations: { summary: "Cluster kv has no leader and cannot serve requests" }
      - alertname: ZraftPeerLost
        eval_time: 12m
        exp_alerts:
          - exp_labels: { severity: warning, cluster: prod, exported_cluster: kv }
            exp_annotations: { summary: "The leader of cluster kv gets no response from 1 of its members" }
      - alertname: ZraftNotReady
        eval_time: 12m
        exp_alerts:
          - exp_labels: { severity: warning, cluster: prod, exported_cluster: kv, instance: a }
            exp_annotations: { summary: "Node a does not serve cluster kv" }
      - alertname: ZraftFollowerBehind
        eval_time: 12m
        exp_alerts:
          - exp_labels: { severity: warning, cluster: prod, exported_cluster: kv, instance: a }
            exp_annotations: { summary: "A member of cluster kv is 200000 entries behind" }
      - alertname: ZraftNoSnapshots
        eval_time: 12m
        exp_alerts:
          - exp_labels: { severity: warning, cluster: prod, exported_cluster: kv, instance: a }
            exp_annotations: { summary: "The log of cluster kv grows on a: no snapshot is being taken" }
      - alertname: ZraftBackendDies
        eval_time: 12m
        exp_alerts:
          - exp_labels: { severity: warning, cluster: prod, exported_cluster: kv }
            exp_annotations: { summary: "The component of cluster kv is crashing on requests" }
      - alertname: ZraftStateNearlyFull
        eval_time: 12m
        exp_alerts:
          - exp_labels: { severity: warning, cluster: prod, exported_cluster: kv }
            exp_annotations: { summary: "Service kv uses 90% of its quota" }
      - alertname: ZraftTimersFail
        eval_time: 12m
        exp_alerts:
          - exp_labels: { severity: warning, cluster: prod, exported_cluster: kv }
            exp_annotations: { summary: "2 timers of service kv are failing" }
      - alertname: ZraftDiskNearlyFull
        eval_time: 12m
        exp_alerts:
          - exp_labels: { severity: warning, cluster: prod, folder: log_dir, instance: a }
            exp_annotations: { summary: "The disk of log_dir on a is nearly full" }

  - name: the memory is full
    interval: 1m
    input_series:
      - { series: 'zraft_memory_limit_bytes{instance="a"}', values: '100x10' }
      - { series: 'zraft_memory_demand_bytes{instance="a"}', values: '81x10' }
      - { series: 'zraft_memory_full{instance="a"}', values: '1x10' }
      - { series: 'zraft_memory_limit_bytes{instance="b"}', values: '100x10' }
      - { series: 'zraft_memory_demand_bytes{instance="b"}', values: '69x10' }
      - { series: 'zraft_memory_full{instance="b"}', values: '0x10' }
    alert_rule_test:
      - alertname: ZraftMemoryNearlyFull
        eval_time: 7m
        exp_alerts:
          - exp_labels: { severity: warning, instance: a }
            exp_annotations: { summary: "The memory of a is nearly full" }
      - alertname: ZraftMemoryFull
        eval_time: 7m
        exp_alerts:
          - exp_labels: { severity: critical, instance: a }
            exp_annotations: { summary: "Node a refuses new peers and writes to clusters that grow: its memory is full" }

  - name: fleets with the same names of clusters and pods do not hide each other
    interval: 1m
    input_series:
      - { series: 'zraft_cluster_has_leader{cluster="shop",namespace="prod",fleet="zraft",instance="zraft-0"}', values: '0x10' }
      - { series: 'zraft_cluster_has_leader{cluster="shop",namespace="staging",fleet="zraft",instance="zraft-0"}', values: '1x10' }
      - { series: 'zraft_cluster_has_leader{cluster="shop",namespace="prod",fleet="b-zraft",instance="b-zraft-0"}', values: '1x10' }
      - { series: 'zraft_disk_free_bytes{folder="log_dir",namespace="prod",fleet="zraft",instance="zraft-0"}', values: '300x10' }
      - { series: 'zraft_disk_free_bytes{folder="log_dir",namespace="staging",fleet="zraft",instance="zraft-0"}', values: '900x10' }
      - { series: 'zraft_disk_free_bytes{folder="log_dir",namespace="prod",fleet="b-zraft",instance="b-zraft-0"}', values: '900x10' }
      - { series: 'zraft_disk_min_free_bytes{namespace="prod",fleet="zraft",instance="zraft-0"}', values: '100x10' }
      - { series: 'zraft_disk_min_free_bytes{namespace="staging",fleet="zraft",instance="zraft-0"}', values: '100x10' }
      - { series: 'zraft_disk_min_free_bytes{namespace="prod",fleet="b-zraft",instance="b-zraft-0"}', values: '100x10' }
    alert_rule_test:
      - alertname: ZraftNoLeader
        eval_time: 6m
        exp_alerts:
          - exp_labels: { severity: critical, namespace: prod, fleet: zraft, cluster: shop }
            exp_annotations: { summary: "Cluster shop has no leader and cannot serve requests" }
      - alertname: ZraftDiskNearlyFull
        eval_time: 6m
        exp_alerts:
          - exp_labels: { severity: warning, namespace: prod, fleet: zraft, instance: zraft-0, folder: log_dir }
            exp_annotations: { summary: "The disk of log_dir on zraft-0 is nearly full" }

  - name: the first refused webhook of a node
    interval: 1m
    input_series:
      - { series: 'zraft_last_refused_webhook_timestamp_seconds{cluster="shop",reason="unverified",instance="a"}', values: '0x40' }
      - { series: 'zraft_last_refused_webhook_timestamp_seconds{cluster="shop",reason="unverified",instance="b"}', values: '_x20 1190x20' }
    alert_rule_test:
      - { alertname: ZraftWebhooksRefused, eval_time: 19m, exp_alerts: [] }
      - alertname: ZraftWebhooksRefused
        eval_time: 21m
        exp_alerts:
          - exp_labels: { severity: warning, cluster: shop, reason: unverified }
            exp_annotations: { summary: "Webhooks for cluster shop were refused: unverified" }
      - { alertname: ZraftWebhooksRefused, eval_time: 36m, exp_alerts: [] }

  - name: no pod has ever run
    alert_rule_test:
      - alertname: ZraftNoNodes
        eval_time: 2m
        exp_alerts:
          - exp_labels: { severity: critical }
            exp_annotations: { summary: "No node answers" }

  - name: some fleets lose all pods, one shrinks, and one gains its label
    interval: 1m
    input_series:
      - { series: 'up{job="zraft",namespace="prod",fleet="zraft",instance="zraft-0"}', values: '1 1 stale' }
      - { series: 'up{job="zraft",namespace="prod",fleet="b-zraft",instance="b-zraft-0"}', values: '1x10' }
      - { series: 'up{job="zraft",namespace="prod",fleet="b-zraft",instance="b-zraft-1"}', values: '1 1 stale' }
      - { series: 'up{job="zraft",namespace="crashing",fleet="zraft",instance="zraft-0"}', values: '0x10' }
      - { series: 'up{job="zraft",namespace="unlabeled",instance="zraft-0"}', values: '1 1 stale' }
      - { series: 'up{job="zraft",namespace="staging",instance="zraft-0"}', values: '1 1 stale' }
      - { series: 'up{job="zraft",namespace="staging",fleet="zraft",instance="zraft-0"}', values: '_ _ 1x8' }
    alert_rule_test:
      - alertname: ZraftNoNodes
        eval_time: 10m
        exp_alerts:
          - exp_labels: { severity: critical, namespace: prod, fleet: zraft }
            exp_annotations: { summary: "No node of zraft in prod answers" }
          - exp_labels: { severity: critical, namespace: crashing, fleet: zraft }
            exp_annotations: { summary: "No node of zraft in crashing answers" }
          - exp_labels: { severity: critical, namespace: unlabeled }
            exp_annotations: { summary: "No node in unlabeled answers" }
