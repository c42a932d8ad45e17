# Run with: promtool test rules raftkv.rules.test.yml
rule_files: [raftkv.rules.yml]
evaluation_interval: 15s

tests:
  - name: a healthy cluster under load, whose nodes were restarted one after the other, fires no alert
    interval: 15s
    input_series:
      - { series: 'raftkv_has_leader{job="kv", instance="a"}', values: "1x240" }
      - { series: 'raftkv_has_leader{job="kv", instance="b"}', values: "1x100 0 1x140" }
      - { series: 'raftkv_leader_changes_total{job="kv", instance="a"}', values: "7x100 0 1x140" }
      - { series: 'raftkv_peer_silence_seconds{job="kv", instance="a", peer="2"}', values: "0.1x100 20 0.1x140" }
      - { series: 'raftkv_peer_lag_entries{job="kv", instance="a", peer="2"}', values: "300x100 30000x3 300x140" }
      - { series: 'raftkv_peer_state_differs{job="kv", instance="a", peer="2"}', values: "0x240" }
      - { series: 'raftkv_state_bytes{job="kv", instance="a"}', values: "7e9x240" }
      - { series: 'raftkv_quota_bytes{job="kv", instance="a"}', values: "10e9x240" }
      - { series: 'raftkv_state_bytes{job="kv", instance="b"}', values: "7e9x240" }
      - { series: 'raftkv_quota_bytes{job="kv", instance="b"}', values: "0x240" }
      - { series: 'raftkv_disk_free_bytes{job="kv", instance="a"}', values: "9e9x240" }
      - { series: 'raftkv_certificate_expiry_timestamp_seconds{job="kv", instance="a", certificate="node"}', values: "2600000x240" }
      - { series: 'raftkv_background_errors_total{job="kv", instance="a"}', values: "3x240" }
      - { series: 'raftkv_log_write_seconds_bucket{job="kv", instance="a", le="0.0512"}', values: "0+1000x240" }
      - { series: 'raftkv_log_write_seconds_bucket{job="kv", instance="a", le="0.4096"}', values: "0+1001x240" }
      - { series: 'raftkv_log_write_seconds_bucket{job="kv", instance="a", le="+Inf"}', values: "0+1001x240" }
      - { series: 'raftkv_commit_seconds_bucket{job="kv", instance="a", le="0.2048"}', values: "0+1000x240" }
      - { series: 'raftkv_commit_seconds_bucket{job="kv", instance="a", le="+Inf"}', values: "0+1001x240" }
      - { series: 'raftkv_full{job="kv", instance="a"}', values: "0x240" }
      - { series: 'raftkv_write_seconds_count{job="kv", instance="a"}', values: "0+1000x240" }
      - { series: 'raftkv_read_seconds_count{job="kv", instance="a"}', values: "0+1000x240" }
      - { series: 'raftkv_request_errors_total{job="kv", instance="a", code="unavailable"}', values: "0x100 0+100x5 500x134" }
      - { series: 'raftkv_request_errors_total{job="kv", instance="a", code="too_large"}', values: "0+500x240" }
      - { series: 'raftkv_health_level{job="kv", instance="a"}', values: "0x100 3 2x2 0x136" }
      - { series: 'raftkv_working_voters{job="kv", instance="a"}', values: "3x100 2x3 3x136" }
      - { series: 'raftkv_health_problem{job="kv", instance="a", kind="no_leader", level="failed"}', values: "_x101 1 stale" }
      - { series: 'raftkv_health_problem{job="kv", instance="a", kind="unreachable", level="degraded", member="2"}', values: "_x101 1x3 stale" }
      - { series: 'raftkv_last_backup_timestamp_seconds{job="kv", instance="a"}', values: "1x240" }
    promql_expr_test:
      - { expr: 'count by (alertname) (last_over_time(ALERTS{alertstate="firing"}[1h]))', eval_time: 1h, exp_samples: [] }

  - name: no leader
    interval: 15s
    input_series:
      - { series: 'raftkv_has_leader{job="kv", instance="a"}', values: "1x4 0x20" }
      - { series: 'raftkv_has_leader{job="kv", instance="b"}', values: "1x4 stale" }
      - { series: 'raftkv_has_leader{job="other", instance="c"}', values: "1x30" }
    promql_expr_test: &no_leader
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 4m
        exp_samples: [{ labels: '{alertname="RaftkvNoLeader"}', value: 1 }]

  - name: no node of one cluster can be scraped
    interval: 15s
    input_series:
      - { series: 'raftkv_has_leader{job="kv", instance="a"}', values: "1x4 stale" }
      - { series: 'up{job="kv", instance="a"}', values: "1x4 0x20" }
      - { series: 'raftkv_has_leader{job="other", instance="c"}', values: "1x30" }
      - { series: 'up{job="other", instance="c"}', values: "1x30" }
      - { series: 'up{job="another program", instance="d"}', values: "0x30" }
    promql_expr_test: *no_leader

  - name: no node was ever scraped
    interval: 15s
    input_series:
      - { series: 'up{job="kv", instance="a"}', values: "0x30" }
    promql_expr_test: *no_leader

  - name: a member that is down, and therefore lagging, is reported once, even if the leader changes
    interval: 15s
    input_series:
      - { series: 'raftkv_has_leader{job="kv"}', values: "1x80" }
      - { series: 'raftkv_peer_silence_seconds{job="kv", instance="a", peer="3"}', values: "0+15x20 stale" }
      - { series: 'raftkv_peer_silence_seconds{job="kv", instance="b", peer="3"}', values: "_x20 20+15x60" }
      - { series: 'raftkv_peer_lag_entries{job="kv", instance="b", peer="3"}', values: "0+9000x80" }
    promql_expr_test:
      - expr: 'count by (alertname, peer) (ALERTS{alertstate="firing"})'
        eval_time: 6m
        exp_samples: [{ labels: '{alertname="RaftkvMemberUnreachable", peer="3"}', value: 1 }]

  - name: a member that responds but falls behind
    interval: 15s
    input_series:
      - { series: 'raftkv_has_leader{job="kv"}', values: "1x80" }
      - { series: 'raftkv_peer_silence_seconds{job="kv", instance="a", peer="3"}', values: "0.1x80" }
      - { series: 'raftkv_peer_lag_entries{job="kv", instance="a", peer="3"}', values: "0+9000x80" }
    promql_expr_test:
      - expr: 'count by (alertname, peer) (ALERTS{alertstate="firing"})'
        eval_time: 10m
        exp_samples: [{ labels: '{alertname="RaftkvMemberLagging", peer="3"}', value: 1 }]

  - name: alerts fire for everything that is nearly full, about to expire, broken or slow
    interval: 15s
    input_series:
      - { series: 'raftkv_has_leader{job="kv"}', values: "1x400" }
      - { series: 'raftkv_state_bytes{job="kv", instance="a"}', values: "8.1e9x400" }
      - { series: 'raftkv_quota_bytes{job="kv", instance="a"}', values: "10e9x400" }
      - { series: 'raftkv_disk_free_bytes{job="kv", instance="a"}', values: "9e9x400" }
      - { series: 'raftkv_certificate_expiry_timestamp_seconds{job="kv", instance="a", certificate="api"}', values: "2500000x400" }
      - { series: 'raftkv_background_errors_total{job="kv", instance="a"}', values: "0x300 1x100" }
      - { series: 'raftkv_leader_changes_total{job="kv", instance="a"}', values: "1x300 2+1x6 8x94" }
      - { series: 'raftkv_log_write_seconds_bucket{job="kv", instance="a", le="0.2048"}', values: "0+98x400" }
      - { series: 'raftkv_log_write_seconds_bucket{job="kv", instance="a", le="0.4096"}', values: "0+100x400" }
      - { series: 'raftkv_log_write_seconds_bucket{job="kv", instance="a", le="+Inf"}', values: "0+100x400" }
      - { series: 'raftkv_peer_state_differs{job="kv", instance="a", peer="2"}', values: "0x100 1x300" }
      - { series: 'raftkv_full{job="kv", instance="a"}', values: "0x100 1x300" }
      - { series: 'raftkv_commit_seconds_bucket{job="kv", instance="a", le="0.4096"}', values: "0+98x400" }
      - { series: 'raftkv_commit_seconds_bucket{job="kv", instance="a", le="0.8192"}', values: "0+100x400" }
      - { series: 'raftkv_commit_seconds_bucket{job="kv", instance="a", le="+Inf"}', values: "0+100x400" }
      - { series: 'raftkv_write_seconds_count{job="kv", instance="a"}', values: "0+100x400" }
      - { series: 'raftkv_read_seconds_count{job="kv", instance="a"}', values: "0+100x400" }
      - { series: 'raftkv_request_errors_total{job="kv", instance="a", code="unavailable"}', values: "0+3x400" }
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 90m
        exp_samples:
          - { labels: '{alertname="RaftkvBackgroundErrors"}', value: 1 }
          - { labels: '{alertname="RaftkvCertificateExpires"}', value: 1 }
          - { labels: '{alertname="RaftkvDiskNearlyFull"}', value: 1 }
          - { labels: '{alertname="RaftkvFull"}', value: 1 }
          - { labels: '{alertname="RaftkvLeaderChangesOften"}', value: 1 }
          - { labels: '{alertname="RaftkvQuotaNearlyFull"}', value: 1 }
          - { labels: '{alertname="RaftkvRequestErrors"}', value: 1 }
          - { labels: '{alertname="RaftkvSlowCommits"}', value: 1 }
          - { labels: '{alertname="RaftkvSlowLogWrites"}', value: 1 }
          - { labels: '{alertname="RaftkvStatesDiffer"}', value: 1 }

  - name: a node that is cut off is reported once, and its own verdict is ignored
    interval: 15s
    input_series:
      - { series: 'raftkv_has_leader{job="kv"}', values: "1x40" }
      - { series: 'raftkv_health_level{job="kv", instance="a"}', values: "2x40" }
      - { series: 'raftkv_working_voters{job="kv", instance="a"}', values: "2x40" }
      - { series: 'raftkv_health_problem{job="kv", instance="a", kind="unreachable", level="degraded", member="3"}', values: "1x40" }
      - { series: 'raftkv_health_level{job="kv", instance="b"}', values: "2x40" }
      - { series: 'raftkv_working_voters{job="kv", instance="b"}', values: "2x40" }
      - { series: 'raftkv_health_problem{job="kv", instance="b", kind="unreachable", level="degraded", member="3"}', values: "1x40" }
      - { series: 'raftkv_health_level{job="kv", instance="c"}', values: "3x40" }
      - { series: 'raftkv_working_voters{job="kv", instance="c"}', values: "1x40" }
      - { series: 'raftkv_health_problem{job="kv", instance="c", kind="no_majority", level="failed"}', values: "1x40" }
      - { series: 'raftkv_health_problem{job="kv", instance="c", kind="unreachable", level="degraded", member="1"}', values: "1x40" }
      - { series: 'raftkv_health_problem{job="kv", instance="c", kind="unreachable", level="degraded", member="2"}', values: "1x40" }
    promql_expr_test:
      - expr: 'count by (alertname, kind, member) (ALERTS{alertstate="firing"})'
        eval_time: 5m
        exp_samples:
          - { labels: '{alertname="RaftkvClusterDegraded", kind="unreachable", member="3"}', value: 1 }
    alert_rule_test:
      - alertname: RaftkvClusterDegraded
        eval_time: 5m
        exp_alerts:
          - exp_labels: { job: kv, kind: unreachable, member: "3", severity: warning }
            exp_annotations:
              summary: "Node 3 has the problem unreachable. Working voters: 2."
              description: >-
                The node does not count as a working voter. `raftkv-cli status` shows the cause and the next step.
                See "Kinds of problems" in docs/operations/monitoring.md.

  - name: a cluster with a leader but without a working majority has failed, and its broken voters are named
    interval: 15s
    input_series:
      - { series: 'raftkv_has_leader{job="kv"}', values: "1x40" }
      - { series: 'raftkv_health_level{job="kv", instance="a"}', values: "3x40" }
      - { series: 'raftkv_working_voters{job="kv", instance="a"}', values: "1x40" }
      - { series: 'raftkv_health_problem{job="kv", instance="a", kind="no_working_majority", level="failed"}', values: "1x40" }
      - { series: 'raftkv_health_problem{job="kv", instance="a", kind="disk_hangs", level="degraded", member="2"}', values: "1x40" }
      - { series: 'raftkv_health_problem{job="kv", instance="a", kind="snapshot_loop", level="degraded", member="3"}', values: "1x40" }
      - { series: 'raftkv_health_level{job="kv", instance="b"}', values: "3x40" }
      - { series: 'raftkv_working_voters{job="kv", instance="b"}', values: "1x40" }
      - { series: 'raftkv_health_problem{job="kv", instance="b", kind="no_working_majority", level="failed"}', values: "1x40" }
      - { series: 'raftkv_health_problem{job="kv", instance="b", kind="disk_hangs", level="degraded", member="2"}', values: "1x40" }
      - { series: 'raftkv_health_problem{job="kv", instance="b", kind="snapshot_loop", level="degraded", member="3"}', values: "1x40" }
    promql_expr_test:
      - expr: 'count by (alertname, kind, member) (ALERTS{alertstate="firing"})'
        eval_time: 5m
        exp_samples:
          - { labels: '{alertname="RaftkvClusterFailed", kind="no_working_majority"}', value: 1 }
          - { labels: '{alertname="RaftkvClusterDegraded", kind="disk_hangs", member="2"}', value: 1 }
          - { labels: '{alertname="RaftkvClusterDegraded", kind="snapshot_loop", member="3"}', value: 1 }

  - name: a disk that is filling up is reported once
    interval: 15s
    input_series:
      - { series: 'raftkv_has_leader{job="kv"}', values: "1x40" }
      - { series: 'raftkv_health_level{job="kv", instance="a"}', values: "1x40" }
      - { series: 'raftkv_working_voters{job="kv", instance="a"}', values: "3x40" }
      - { series: 'raftkv_health_problem{job="kv", instance="a", kind="disk_low", level="warning", member="2"}', values: "1x40" }
      - { series: 'raftkv_health_level{job="kv", instance="b"}', values: "1x40" }
      - { series: 'raftkv_working_voters{job="kv", instance="b"}', values: "3x40" }
      - { series: 'raftkv_health_problem{job="kv", instance="b", kind="disk_low", level="warning", member="2"}', values: "1x40" }
    promql_expr_test:
      - expr: 'count by (alertname, kind, member) (ALERTS{alertstate="firing"})'
        eval_time: 5m
        exp_samples:
          - { labels: '{alertname="RaftkvDiskLow", member="2"}', value: 1 }

  - name: damage is reported while the cluster still works
    interval: 15s
    input_series:
      - { series: 'raftkv_health_problem{job="kv", instance="a", kind="damaged", level="warning", member="2"}', values: "1x40" }
    promql_expr_test:
      - expr: 'count by (alertname, kind, member) (ALERTS{alertstate="firing", member="2"})'
        eval_time: 5m
        exp_samples:
          - { labels: '{alertname="RaftkvNeedsAttention", kind="damaged", member="2"}', value: 1 }

  - name: a backup is old after two days, unless another node knows a newer backup or there has never been a backup
    interval: 15s
    # The clock of a test starts at 0, so the oldest backup is two days old after ten minutes.
    input_series:
      - { series: 'raftkv_has_leader{job="kv"}', values: "1x80" }
      - { series: 'raftkv_last_backup_timestamp_seconds{job="kv", instance="a"}', values: "-172200x80" }
      - { series: 'raftkv_last_backup_timestamp_seconds{job="newer", instance="b"}', values: "-172200x80" }
      - { series: 'raftkv_last_backup_timestamp_seconds{job="newer", instance="c"}', values: "-86400x80" }
      - { series: 'raftkv_last_backup_timestamp_seconds{job="never", instance="d"}', values: "0x80" }
    promql_expr_test:
      - { expr: 'count by (alertname, job) (ALERTS{alertstate="firing"})', eval_time: 9m, exp_samples: [] }
      - expr: 'count by (alertname, job) (ALERTS{alertstate="firing"})'
        eval_time: 16m
        exp_samples: [{ labels: '{alertname="RaftkvBackupOld", job="kv"}', value: 1 }]

  - name: a continuous backup that has stopped lags, even if the nodes restart, but not if it ended days ago
    interval: 1m
    input_series:
      - { series: 'raftkv_has_leader{job="kv"}', values: "1x20" }
      - { series: 'raftkv_backed_up_through_timestamp_seconds{job="stopped", instance="a"}', values: "-3+60x5 297x14" }
      - { series: 'raftkv_backed_up_through_timestamp_seconds{job="restarted", instance="b"}', values: "-3+60x5 0x14" }
      - { series: 'raftkv_backed_up_through_timestamp_seconds{job="current", instance="c"}', values: "-3+60x20" }
      - { series: 'raftkv_backed_up_through_timestamp_seconds{job="current", instance="d"}', values: "-3x20" }
      - { series: 'raftkv_backed_up_through_timestamp_seconds{job="ended", instance="e"}', values: "-172800x20" }
      - { series: 'raftkv_backed_up_through_timestamp_seconds{job="never", instance="f"}', values: "0x20" }
    promql_expr_test:
      - { expr: 'count by (alertname, job) (ALERTS{alertstate="firing"})', eval_time: 7m, exp_samples: [] }
      - expr: 'count by (alertname, job) (ALERTS{alertstate="firing"})'
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="RaftkvBackupLagging", job="stopped"}', value: 1 }
          - { labels: '{alertname="RaftkvBackupLagging", job="restarted"}', value: 1 }
