# Alerts for raftkv. Each cluster must be scraped as one job whose name contains `raftkv`.
groups:
  - name: raftkv
    rules:
      - alert: RaftkvNoLeader
        # On Kubernetes, the targets of missing pods disappear.
        expr: count by (job) (max_over_time(up{job=~".*raftkv.*"}[1h])) unless on (job) raftkv_is_leader == 1
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} has no leader, and accepts no writes."
          description: "Start the stopped nodes, and check the network. If only one node of a pair is back, `raftkv status` may advise `raftkv witness claim`."
      - alert: RaftkvNodeDown
        expr: up{job=~".*raftkv.*"} == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The node {{ $labels.instance }} of {{ $labels.job }} does not answer."
          description: "Run `raftkv status`. If the node is down, read its server log and start it. Otherwise check its admin port."
      - alert: RaftkvMemberMissing
        # This covers a member that is not a target, such as a pod that cannot be scheduled.
        expr: raftkv_peer_connected == 0 and on (job, instance) raftkv_is_leader == 1 unless on (job) up == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The leader of {{ $labels.job }} has no connection with node {{ $labels.peer }}."
          description: "Run `raftkv status`. Start the node, or check the network between the nodes."
      - alert: RaftkvNodesNotConnected
        # This covers a link between two followers. A missing node has its own alert.
        expr: raftkv_problem{kind="not_connected"} == 1 unless on (job) ALERTS{alertname=~"RaftkvNodeDown|RaftkvMemberMissing"}
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not reach every member of {{ $labels.job }}."
          description: "`raftkv status` names the members. Check the network and the peer addresses."
      - alert: RaftkvNoFailureTolerated
        # A member of a pair knows only whether it could take over itself, so both count.
        expr: raftkv_failures_tolerated == 0 and (raftkv_is_leader == 1 and raftkv_voters >= 3 or raftkv_is_pair_member == 1)
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} will stop accepting writes if one more voter fails."
          description: "Do not stop another node. `raftkv status` names the missing or stalled voters, or says why a pair does not fail over."
      - alert: RaftkvPairAlone
        expr: raftkv_problem{kind="alone"} == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has gone on alone, so new writes of {{ $labels.job }} are on one disk."
          description: "Do not stop it. Start the other node, or repair the link to it. That node gets its vote back by itself."
      - alert: RaftkvWitnessUnusable
        expr: raftkv_problem{kind="witness_unusable"} == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot use the witness of {{ $labels.job }}, so it could not take over."
          description: "`raftkv status` gives the store's answer. Repair the node's key or the store, or move the pair to another bucket."
      - alert: RaftkvNoWitness
        # The delay lets a cluster pass through two voters on its way to three.
        expr: count by (job) (raftkv_voters == 2 and raftkv_is_leader == 1 and raftkv_is_pair_member == 0)
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} has two voters and no witness, so it will stop accepting writes if either fails."
          description: "Add a third voter, or name a bucket in the setting `witness`. If that is set, `raftkv status` says what fails."
      - alert: RaftkvNodeNotReady
        expr: raftkv_ready == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot serve clients."
          description: "The node's /readyz page gives the reason."
      - alert: RaftkvFrequentLeaderChanges
        # A rolling restart can transfer leadership once per node, and a restarted node counts its first leader.
        expr: max by (job) (increase(raftkv_leader_changes_total[10m])) > 2 + max by (job) (raftkv_voters)
        labels: {severity: warning}
        annotations:
          summary: "The leader of {{ $labels.job }} changes too often."
          description: "Check the sync times and the network, or raise `election-timeout`."
      - alert: RaftkvFollowerLagging
        expr: raftkv_peer_lag_entries > 100000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.peer }} of {{ $labels.job }} is far behind the leader."
          description: "Check that node's disk and network."
      - alert: RaftkvNodeStalled
        # A sync that never ends leaves no trace in the histogram of sync times.
        expr: raftkv_problem{kind="stalled"} == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Log syncs on {{ $labels.instance }} take over a second, or never end."
          description: "Check the node's disk, and stop no other node meanwhile."
      - alert: RaftkvSlowDisk
        expr: histogram_quantile(0.99, rate(raftkv_wal_sync_seconds_bucket[5m])) > 0.1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Log syncs on {{ $labels.instance }} take more than 100 ms."
          description: "Stop other users of the disk, or move the node to a faster one."
      - alert: RaftkvStoreFilling
        expr: raftkv_memory_bytes{part="keys"} / ignoring (part) raftkv_keys_limit_bytes > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The keys on {{ $labels.instance }} take more than 80 % of their limit."
          description: "Remove keys, or add memory, and raise `state-bytes-max` if it is set."
      - alert: RaftkvWritesRefused
        expr: raftkv_room > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} refuses writes, because disk space or memory is nearly used up."
          description: "`raftkv status` says which of them it is."
      - alert: RaftkvFrozen
        # A frozen node serves reads, and passes its probes.
        expr: raftkv_problem{kind="frozen"} == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} is frozen for a move back to etcd, and refuses all writes while it leads."
          description: "If the other nodes are not frozen, run `raftkv move cancel`. Otherwise finish `raftkv move back`, or cancel it."
      - alert: RaftkvStatesDiffer
        expr: increase(raftkv_state_comparisons_undecided_total[1h]) > 0
        labels: {severity: critical}
        annotations:
          summary: "The nodes of {{ $labels.job }} have different states."
          description: "Run `raftkv verify`."
      - alert: RaftkvBackgroundTaskFailing
        expr: raftkv_background_failing == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The task {{ $labels.task }} fails on {{ $labels.instance }}."
          description: "`raftkv status` gives the reason."
      - alert: RaftkvCertificateExpiring
        expr: (raftkv_tls_expiry_timestamp_seconds > 0) - time() < 14 * 86400
        labels: {severity: warning}
        annotations:
          summary: "The certificate of {{ $labels.instance }} expires within 14 days."
          description: "Renew the certificate, or its CA if that expires first."
      - alert: RaftkvRevocationsDiffer
        expr: max by (job) (raftkv_tls_revocations_digest) != min by (job) (raftkv_tls_revocations_digest)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The members of {{ $labels.job }} do not refuse the same certificates."
          description: "`raftkv status` names the nodes. Install one revoked.crl with all revocations on every node."
      - alert: RaftkvProblem
        # This covers the problems of `raftkv status` that no other rule sees in every case. An unready node has its own alert.
        expr: raftkv_problem{kind=~"refused|replacement|catching_up|paused|state_full|certificate|unsafe_settings|witness_not_set"} == 1 unless on (job, instance) raftkv_ready == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} reports the problem {{ $labels.kind }}."
          description: "`raftkv status` describes it, and gives the remedy."
      - alert: RaftkvPastLoss
        expr: raftkv_problem{kind=~"past_loss|lost_time_alone"} == 1
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} may have lost acknowledged writes."
          description: "`raftkv status` names the entries, and says how to dismiss this warning."
      - alert: RaftkvBackupOverdue
        # A node forgets its last backup when it restarts. A cluster that is never backed up does not fire this alert.
        expr: time() - (max by (job) (max_over_time(raftkv_last_backup_timestamp_seconds[5d])) > 0) > 2 * 86400
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} has not been backed up for two days."
          description: "Check the job that runs `raftkv snapshot save`."
      - alert: RaftkvArchiveStale
        # An archiver reports to one node at a time. Nodes show 0 for an archive of their setting `archives` until it reports.
        expr: time() - max by (job, archive) (max_over_time(raftkv_archive_timestamp_seconds[1d])) > 300
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The archive {{ $labels.archive }} of {{ $labels.job }} can restore no time of the last five minutes."
          description: "Check `raftkv archive run` and its messages."
      - alert: RaftkvArchiveGap
        expr: max by (job) (raftkv_problem{kind="archive_gap"}) == 1
        labels: {severity: warning}
        annotations:
          summary: "An archive of {{ $labels.job }} got a gap within the last day."
          description: "`raftkv archive status` shows what is left. Check the archiver's log, and the nodes' free space."
      - alert: RaftkvLogLinesDropped
        expr: increase(raftkv_log_lines_dropped_total[10m]) > 0
        labels: {severity: info}
        annotations:
          summary: "{{ $labels.instance }} drops lines of its server log."
          description: "Log less, or to a faster disk."
