# Prometheus alerts for raftkv. They expect one scrape job for each cluster.
# See docs/operations/monitoring.md.
groups:
  - name: raftkv
    rules:
      - alert: RaftkvNoLeader
        # This alert also fires if no node of a cluster responds, or if no cluster was ever scraped.
        expr: |-
          max by (job) (raftkv_has_leader) == 0
          or max by (job) (up and on (job) last_over_time(raftkv_has_leader[7d])) == 0
          or absent(last_over_time(raftkv_has_leader[7d]))
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: The cluster has no leader, so it serves neither writes nor linearizable reads.
          description: >-
            A majority of the voters must be running and able to reach each other. Start the nodes that are
            down: `raftkv-cli status` lists them, and `journalctl -u raftkv` on each node shows why it
            stopped.
            See "The cluster has no leader" in docs/operations/troubleshooting.md.

      - alert: RaftkvMemberUnreachable
        expr: max by (job, peer) (raftkv_peer_silence_seconds) > 10
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: Node {{ $labels.peer }} does not respond to the leader.
          description: >-
            The node has not responded for {{ $value | humanizeDuration }}. Check its machine, its network and
            the output of `journalctl -u raftkv`. If the node is permanently lost, replace it.
            See "A member is unreachable" in docs/operations/troubleshooting.md.

      - alert: RaftkvMemberLagging
        expr: |-
          max by (job, peer) (raftkv_peer_lag_entries) > 10000
          unless max by (job, peer) (raftkv_peer_silence_seconds) > 10
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Node {{ $labels.peer }} is lagging behind the leader.
          description: >-
            The node is {{ $value | humanize }} log entries behind, so writes would have to wait for it if
            another node failed. Compare its raftkv_log_write_seconds, CPU load and network with those of the
            other nodes.
            See "Writes are slow or elections are frequent" in docs/operations/troubleshooting.md.

      - alert: RaftkvRequestErrors
        expr: |-
          sum by (job) (rate(raftkv_request_errors_total{code=~"unavailable|timeout|outcome_unknown|internal|corrupt"}[5m]))
          > 0.01 * sum by (job) (rate(raftkv_write_seconds_count[5m]) + rate(raftkv_read_seconds_count[5m]))
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value | humanize }} requests per second are failing, which is more than 1% of all requests."
          description: >-
            The label `code` of raftkv_request_errors_total shows the cause. `unavailable` means that the
            cluster is overloaded or that a node keeps restarting.
            See "The cluster is overloaded" in docs/operations/troubleshooting.md.

      - alert: RaftkvSlowCommits
        expr: histogram_quantile(0.99, sum by (job, le) (rate(raftkv_commit_seconds_bucket[5m]))) > 0.5
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: The slowest 1% of writes take {{ $value | humanizeDuration }} or longer to commit.
          description: >-
            The disks of a majority are slow, the network between the nodes is slow, or the cluster is
            overloaded. Compare raftkv_log_write_seconds and raftkv_peer_round_trip_seconds.
            See "Writes are slow or elections are frequent" in docs/operations/troubleshooting.md.

      - alert: RaftkvFull
        expr: max by (job) (raftkv_full) == 1
        labels: { severity: critical }
        annotations:
          summary: The store is full, so the cluster rejects writes that add data.
          description: >-
            The state has reached its quota, or only the reserve is left on the disk of a voter.
            `raftkv-cli status` shows the cause. Delete unneeded keys and compact, raise the quota, or add disk
            space.
            See "Recover from a full store" in docs/operations/storage.md.

      - alert: RaftkvQuotaNearlyFull
        expr: raftkv_state_bytes / (raftkv_quota_bytes > 0) > 0.8
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: The state on {{ $labels.instance }} uses {{ $value | humanizePercentage }} of its quota.
          description: >-
            At 100%, the cluster rejects writes that add data. Delete unneeded keys and compact, or raise the
            quota.
            See "Recover from a full store" in docs/operations/storage.md.

      - alert: RaftkvDiskNearlyFull
        expr: raftkv_disk_free_bytes < raftkv_state_bytes + 1e9
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: The disk of {{ $labels.instance }} has only {{ $value | humanize1024 }}B of free space.
          description: >-
            A large delete or an incoming snapshot can need as much free space as the size of the state. The
            cluster rejects writes that add data when only the reserve is left on the disk of a voter. Compact,
            free space outside the data directory, or enlarge the disk.
            See "A disk is full or failing" in docs/operations/troubleshooting.md.

      - alert: RaftkvCertificateExpires
        expr: raftkv_certificate_expiry_timestamp_seconds - time() < 30 * 86400
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: The certificate "{{ $labels.certificate }}" of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}.
          description: >-
            After the certificate expires, connections to the node fail. `raftkv-cli health` shows the command
            that renews the certificate.
            See "Renew certificates" in docs/operations/certificates.md.

      - alert: RaftkvBackgroundErrors
        expr: increase(raftkv_background_errors_total[1h]) > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} cannot write the files of its state."
          description: >-
            The disk is full or failing, and the node may exit soon. `journalctl -u raftkv` on the node shows
            the cause.
            See "A disk is full or failing" in docs/operations/troubleshooting.md.

      - alert: RaftkvLeaderChangesOften
        expr: max by (job) (increase(raftkv_leader_changes_total[1h])) > 5
        labels: { severity: warning }
        annotations:
          summary: The leader has changed {{ $value | humanize }} times in the last hour.
          description: >-
            Each change can pause writes for a second or two. Look for a node that restarts repeatedly, a slow
            disk or an unreliable network.
            See "Writes are slow or elections are frequent" in docs/operations/troubleshooting.md.

      - alert: RaftkvSlowLogWrites
        expr: histogram_quantile(0.99, sum by (job, instance, le) (rate(raftkv_log_write_seconds_bucket[5m]))) > 0.2
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: The disk of {{ $labels.instance }} is slow.
          description: >-
            The slowest 1% of writes to the log take {{ $value | humanizeDuration }} or longer. Find out what
            else uses the disk.
            See "Writes are slow or elections are frequent" in docs/operations/troubleshooting.md.

      - alert: RaftkvStatesDiffer
        expr: max by (job, peer) (raftkv_peer_state_differs) == 1
        labels: { severity: critical }
        annotations:
          summary: Node {{ $labels.peer }} and the leader hold different data.
          description: >-
            A node that differs from a majority stops and needs `raftkv repair`. If no node stops, the result
            of a read may depend on which node serves it.
            See "Nodes hold different states" in docs/operations/troubleshooting.md.

      - alert: RaftkvBackupOld
        # The timestamp is 0 until the first backup is stored.
        expr: time() - max by (job) (raftkv_last_backup_timestamp_seconds != 0) > 2 * 86400
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: The last backup was stored {{ $value | humanizeDuration }} ago.
          description: >-
            Check the backup job, for example with `journalctl -u raftkv-backup`.
            See "Schedule backups" in docs/operations/backup-and-restore.md.

      - alert: RaftkvBackupLagging
        # The timestamp is 0 without a continuous backup, and after all nodes have restarted, so the
        # alert uses earlier samples too. The threshold allows for a scrape interval of one minute.
        # After two days, the backup was either ended on purpose, or RaftkvBackupOld fires.
        expr: |-
          time() - max by (job) (max_over_time(raftkv_backed_up_through_timestamp_seconds[2d]) != 0)
          > 120 < 2 * 86400
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: The changes of the last {{ $value | humanizeDuration }} are not backed up.
          description: >-
            The continuous backup has stopped, or cannot reach the cluster or its destination. Check its log,
            for example with `journalctl -u raftkv-backup-follow`.
            See "Continuous backup" in docs/operations/backup-and-restore.md.

  # These alerts report the verdict that `raftkv-cli status` and the dashboard show. The metric
  # raftkv_health_problem has no series while the cluster is healthy. A node that is cut off considers
  # the whole cluster failed, so the alerts use the nodes that report the lowest level.
  - name: raftkv-verdict
    rules:
      - alert: RaftkvClusterFailed
        expr: |-
          max by (job, kind) (raftkv_health_problem{level="failed"})
          * on (job) group_left () max by (job) (raftkv_working_voters)
          and on (job) min by (job) (raftkv_health_level) == 3
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "The cluster has failed with the problem {{ $labels.kind }}. Working voters: {{ $value }}."
          description: >-
            The cluster rejects writes, or its nodes hold different data. `raftkv-cli status` shows the cause
            and the next step.
            See "Kinds of problems" in docs/operations/monitoring.md.

      - alert: RaftkvClusterDegraded
        # This alert also fires in a failed cluster, where it names the voters that do not work.
        expr: |-
          max by (job, kind, member) (
            raftkv_health_problem{level="degraded"}
            and on (job, instance) raftkv_health_level == on (job) group_left () min by (job) (raftkv_health_level)
          )
          * on (job) group_left () max by (job) (raftkv_working_voters)
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "Node {{ $labels.member }} has the problem {{ $labels.kind }}. Working voters: {{ $value }}."
          description: >-
            The node does not count as a working voter. `raftkv-cli status` shows the cause and the next step.
            See "Kinds of problems" in docs/operations/monitoring.md.

      - alert: RaftkvDiskLow
        expr: max by (job, member) (raftkv_health_problem{kind="disk_low"})
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: The disk of node {{ $labels.member }} is filling up.
          description: >-
            The cluster rejects writes that add data when raftkv_disk_room_bytes reaches 0 on a voter. Compact,
            delete unneeded keys, or add disk space.
            See "Disk reserve" in docs/operations/storage.md.

      - alert: RaftkvNeedsAttention
        expr: |-
          max by (job, kind, member) (
            raftkv_health_problem{kind=~"damaged|file_unusable|inodes_low|certificate_expires|link_.*|backup_fails|backup_gap|not_listening"}
          )
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: The verdict reports {{ $labels.kind }}{{ with $labels.member }} for node {{ . }}{{ end }}.
          description: >-
            The cluster still works. `raftkv-cli status` shows the cause and the next step. Do not restart a damaged node.
            See "Kinds of problems" in docs/operations/monitoring.md.

      - alert: RaftkvNearLimit
        expr: max by (job, member) (raftkv_health_problem{kind="near_limit"})
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: The clients of node {{ $labels.member }} use at least 80% of a shared limit.
          description: >-
            {{ range printf "raftkv_shared_limit_largest_holder{job=%q}" $labels.job | query -}}
            The largest holder of {{ .Labels.limit }} on {{ .Labels.instance }} is {{ .Labels.holder }}.
            {{ end -}}
            `raftkv-cli status` names the limit, and `raftkv-cli top` shows all callers.
            See "A client uses up a limit" in docs/operations/troubleshooting.md.
