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
