# Alerts for Prometheus: see docs/metrics.md. They expect one scrape job for each cluster.
groups:
  - name: raftkv
    rules:
      - alert: RaftkvNoLeader
        # Also if no node of a cluster answers, or no cluster was ever seen.
        expr: |-
          max by (job) (raftkv_has_leader) == 0
          or max by (job) (up and on (job) last_over_time(raftkv_has_leader[7d])) == 0
          or absent(last_over_time(raftkv_has_leader[7d]))
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: The cluster has no leader, so it answers no writes and no default reads.
          description: >-
            Start the nodes that are down: `raftkv-cli status` names them, and `journalctl -u raftkv` on each says why.
            A majority of the voters must run and reach each other.
            See "Stop and restart" in docs/operations.md.

      - alert: RaftkvMemberUnreachable
        expr: max by (job, peer) (raftkv_peer_silence_seconds) > 10
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: Node {{ $labels.peer }} does not answer the leader.
          description: >-
            It has been silent for {{ $value | humanizeDuration }}. Look at its machine, its network and
            `journalctl -u raftkv` there. If it is gone for good, replace it.
            See "Changing the members" in docs/operations.md.

      - alert: RaftkvMemberLagging
        expr: |-
          max by (job, peer) (raftkv_peer_lag_entries) > 10000
          unless max by (job, peer) (raftkv_peer_silence_seconds) > 10
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Node {{ $labels.peer }} does not keep up with the leader.
          description: >-
            It lacks {{ $value | humanize }} entries of the log, and does not help if another node fails. Compare its
            raftkv_log_write_seconds, CPU and network with those of the others.
            See "Slow disks and frequent elections" in docs/operations.md.

      - alert: RaftkvRequestErrors
        expr: |-
          sum by (job) (rate(raftkv_request_errors_total{code=~"unavailable|timeout|outcome_unknown|internal|corrupt"}[5m]))
          > 0.01 * sum by (job) (rate(raftkv_write_seconds_count[5m]) + rate(raftkv_read_seconds_count[5m]))
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: The cluster refuses {{ $value | humanize }} requests a second, more than one in a hundred.
          description: >-
            The label `code` of raftkv_request_errors_total says why: `unavailable` is overload, or a node that starts
            and stops. See "Overload" in docs/operations.md.

      - alert: RaftkvSlowCommits
        expr: histogram_quantile(0.99, sum by (job, le) (rate(raftkv_commit_seconds_bucket[5m]))) > 0.5
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: One write in a hundred waits {{ $value | humanizeDuration }} or longer for a majority.
          description: >-
            The disks of a majority are slow, or the network between the nodes, or there is too much to do. Compare
            raftkv_log_write_seconds and raftkv_peer_round_trip_seconds.
            See "Slow disks and frequent elections" in docs/operations.md.

      - alert: RaftkvFull
        expr: max by (job) (raftkv_full) == 1
        labels: { severity: critical }
        annotations:
          summary: The state has reached its quota, so the cluster refuses writes that add data.
          description: >-
            Delete what is not needed and compact, or raise the quota. See "Quota" in docs/operations.md.

      - alert: RaftkvQuotaNearlyFull
        expr: raftkv_state_bytes / (raftkv_quota_bytes > 0) > 0.8
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: The state on {{ $labels.instance }} takes {{ $value | humanizePercentage }} of its quota.
          description: >-
            At 100 % the cluster refuses writes that add data. Delete what is not needed and compact, or raise the
            quota. See "Quota" in docs/operations.md.

      - alert: RaftkvDiskNearlyFull
        expr: raftkv_disk_free_bytes < raftkv_state_bytes + 1e9
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: The disk of {{ $labels.instance }} has only {{ $value | humanize1024 }}B left.
          description: >-
            That is less than its state needs once more, as during a large delete or for a snapshot. Without any room
            the node ends. Make room outside the data directory, or enlarge the disk.
            See "A full or failing disk" in docs/operations.md.

      - alert: RaftkvCertificateExpires
        expr: raftkv_certificate_expiry_timestamp_seconds - time() < 30 * 86400
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: The certificate "{{ $labels.certificate }}" of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}.
          description: >-
            After that nobody can connect to the node. `raftkv-cli health` names the command that renews it.
            See "Certificates" in docs/operations.md.

      - alert: RaftkvBackgroundErrors
        expr: increase(raftkv_background_errors_total[1h]) > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} cannot write the files of its state."
          description: >-
            Its disk is full or broken, and the node may end soon. `journalctl -u raftkv` there has the cause.
            See "A full or failing disk" in docs/operations.md.

      - alert: RaftkvLeaderChangesOften
        expr: max by (job) (increase(raftkv_leader_changes_total[1h])) > 5
        labels: { severity: warning }
        annotations:
          summary: The cluster has changed its leader {{ $value | humanize }} times in an hour.
          description: >-
            Each change stops writes for a second or two. Look for a node that restarts again and again, a slow disk or
            a bad network. See "Slow disks and frequent elections" in docs/operations.md.

      - alert: RaftkvSlowLogWrites
        expr: histogram_quantile(0.99, sum by (job, instance, le) (rate(raftkv_log_write_seconds_bucket[5m]))) > 0.2
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: The disk of {{ $labels.instance }} is slow.
          description: >-
            One write to the log in a hundred takes {{ $value | humanizeDuration }} or longer. Look for what else uses
            that disk. See "Slow disks and frequent elections" in docs/operations.md.

      - alert: RaftkvStatesDiffer
        expr: max by (job, peer) (raftkv_peer_state_differs) == 1
        labels: { severity: critical }
        annotations:
          summary: Node {{ $labels.peer }} and the leader hold different data.
          description: >-
            A node that differs from a majority stops, and needs `raftkv repair`. If none stops, reads may depend on the node
            that answers. See "Nodes that hold different states" in docs/operations.md.
