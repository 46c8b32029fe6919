# Tests for `promtool test rules`. Each alert gets a healthy and a faulty cluster, and must fire only for the latter.
rule_files: [alerts.yml]
tests:
  - interval: 1m
    input_series:
      - {series: 'up{job="raftkv-healthy"}', values: 1+0x10}
      - {series: 'up{job="raftkv-faulty"}', values: 1+0x10}
      - {series: 'raftkv_is_leader{job="raftkv-healthy"}', values: 1+0x10}
      - {series: 'raftkv_is_leader{job="raftkv-faulty"}', values: 0+0x10}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RaftkvNoLeader", alertstate="firing"})
        eval_time: 10m
        exp_samples: [{labels: '{job="raftkv-faulty"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'up{job="raftkv-healthy"}', values: 1+0x10}
      - {series: 'up{job="raftkv-faulty"}', values: 0+0x10}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RaftkvNodeDown", alertstate="firing"})
        eval_time: 10m
        exp_samples: [{labels: '{job="raftkv-faulty"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'raftkv_failures_tolerated{job="raftkv-healthy"}', values: 1+0x10}
      - {series: 'raftkv_failures_tolerated{job="raftkv-faulty"}', values: 0+0x10}
      - {series: 'raftkv_is_leader{job="raftkv-healthy"}', values: 1+0x10}
      - {series: 'raftkv_is_leader{job="raftkv-faulty"}', values: 1+0x10}
      - {series: 'raftkv_voters{job="raftkv-healthy"}', values: 3+0x10}
      - {series: 'raftkv_voters{job="raftkv-faulty"}', values: 3+0x10}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RaftkvNoFailureTolerated", alertstate="firing"})
        eval_time: 10m
        exp_samples: [{labels: '{job="raftkv-faulty"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'raftkv_ready{job="raftkv-healthy"}', values: 1+0x10}
      - {series: 'raftkv_ready{job="raftkv-faulty"}', values: 0+0x10}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RaftkvNodeNotReady", alertstate="firing"})
        eval_time: 10m
        exp_samples: [{labels: '{job="raftkv-faulty"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'raftkv_leader_changes_total{job="raftkv-healthy"}', values: 9 9 10 1 2 3+0x5}
      - {series: 'raftkv_voters{job="raftkv-healthy"}', values: 3+0x10}
      - {series: 'raftkv_voters{job="raftkv-faulty"}', values: 3+0x10}
      - {series: 'raftkv_leader_changes_total{job="raftkv-faulty"}', values: 0+1x10}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RaftkvFrequentLeaderChanges", alertstate="firing"})
        eval_time: 10m
        exp_samples: [{labels: '{job="raftkv-faulty"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'raftkv_peer_lag_entries{job="raftkv-healthy"}', values: 50+0x10}
      - {series: 'raftkv_peer_lag_entries{job="raftkv-faulty"}', values: 200000+0x10}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RaftkvFollowerLagging", alertstate="firing"})
        eval_time: 10m
        exp_samples: [{labels: '{job="raftkv-faulty"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'raftkv_problem{job="raftkv-healthy",kind="stalled"}', values: 0+0x10}
      - {series: 'raftkv_problem{job="raftkv-healthy",kind="history_short"}', values: 1+0x10}
      - {series: 'raftkv_problem{job="raftkv-faulty",kind="stalled"}', values: 1+0x10}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RaftkvNodeStalled", alertstate="firing"})
        eval_time: 10m
        exp_samples: [{labels: '{job="raftkv-faulty"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'raftkv_wal_sync_seconds_bucket{job="raftkv-healthy",le="0.01"}', values: 0+100x10}
      - {series: 'raftkv_wal_sync_seconds_bucket{job="raftkv-faulty",le="0.01"}', values: 0+0x10}
      - {series: 'raftkv_wal_sync_seconds_bucket{job="raftkv-healthy",le="1"}', values: 0+100x10}
      - {series: 'raftkv_wal_sync_seconds_bucket{job="raftkv-faulty",le="1"}', values: 0+100x10}
      - {series: 'raftkv_wal_sync_seconds_bucket{job="raftkv-healthy",le="+Inf"}', values: 0+100x10}
      - {series: 'raftkv_wal_sync_seconds_bucket{job="raftkv-faulty",le="+Inf"}', values: 0+100x10}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RaftkvSlowDisk", alertstate="firing"})
        eval_time: 10m
        exp_samples: [{labels: '{job="raftkv-faulty"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'raftkv_memory_bytes{job="raftkv-healthy",part="keys"}', values: 70+0x10}
      - {series: 'raftkv_memory_bytes{job="raftkv-faulty",part="keys"}', values: 90+0x10}
      - {series: 'raftkv_memory_bytes{job="raftkv-healthy",part="history"}', values: 90+0x10}
      - {series: 'raftkv_keys_limit_bytes{job="raftkv-healthy"}', values: 100+0x10}
      - {series: 'raftkv_keys_limit_bytes{job="raftkv-faulty"}', values: 100+0x10}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RaftkvStoreFilling", alertstate="firing"})
        eval_time: 10m
        exp_samples: [{labels: '{job="raftkv-faulty"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'raftkv_room{job="raftkv-healthy"}', values: 0+0x10}
      - {series: 'raftkv_room{job="raftkv-faulty"}', values: 1+0x10}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RaftkvWritesRefused", alertstate="firing"})
        eval_time: 10m
        exp_samples: [{labels: '{job="raftkv-faulty"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'raftkv_state_comparisons_undecided_total{job="raftkv-healthy"}', values: 0+0x10}
      - {series: 'raftkv_state_comparisons_undecided_total{job="raftkv-faulty"}', values: 0+1x10}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RaftkvStatesDiffer", alertstate="firing"})
        eval_time: 10m
        exp_samples: [{labels: '{job="raftkv-faulty"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'raftkv_background_failing{job="raftkv-healthy"}', values: 0+0x10}
      - {series: 'raftkv_background_failing{job="raftkv-faulty"}', values: 1+0x10}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RaftkvBackgroundTaskFailing", alertstate="firing"})
        eval_time: 10m
        exp_samples: [{labels: '{job="raftkv-faulty"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'raftkv_tls_expiry_timestamp_seconds{job="raftkv-healthy"}', values: 0+0x10}
      - {series: 'raftkv_tls_expiry_timestamp_seconds{job="raftkv-faulty"}', values: 86400+0x10}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RaftkvCertificateExpiring", alertstate="firing"})
        eval_time: 10m
        exp_samples: [{labels: '{job="raftkv-faulty"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'raftkv_tls_revocations_digest{job="raftkv-healthy",instance="a"}', values: 7+0x10}
      - {series: 'raftkv_tls_revocations_digest{job="raftkv-healthy",instance="b"}', values: 7+0x10}
      - {series: 'raftkv_tls_revocations_digest{job="raftkv-faulty",instance="a"}', values: 7+0x10}
      - {series: 'raftkv_tls_revocations_digest{job="raftkv-faulty",instance="b"}', values: 0+0x10}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RaftkvRevocationsDiffer", alertstate="firing"})
        eval_time: 10m
        exp_samples: [{labels: '{job="raftkv-faulty"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'raftkv_problem{job="raftkv-healthy",kind="past_loss"}', values: 0+0x10}
      - {series: 'raftkv_problem{job="raftkv-faulty",kind="past_loss"}', values: 1+0x10}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RaftkvPastLoss", alertstate="firing"})
        eval_time: 10m
        exp_samples: [{labels: '{job="raftkv-faulty"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'raftkv_problem{job="raftkv-healthy",kind="archive_gap"}', values: 0+0x10}
      - {series: 'raftkv_problem{job="raftkv-faulty",kind="archive_gap"}', values: 1+0x10}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RaftkvArchiveGap", alertstate="firing"})
        eval_time: 10m
        exp_samples: [{labels: '{job="raftkv-faulty"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'raftkv_log_lines_dropped_total{job="raftkv-healthy"}', values: 7+0x10}
      - {series: 'raftkv_log_lines_dropped_total{job="raftkv-faulty"}', values: 0+1x10}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RaftkvLogLinesDropped", alertstate="firing"})
        eval_time: 10m
        exp_samples: [{labels: '{job="raftkv-faulty"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'raftkv_peer_connected{job="raftkv-healthy", instance="a", peer="1"}', values: 1+0x10}
      - {series: 'raftkv_peer_connected{job="raftkv-faulty", instance="a", peer="1"}', values: 0+0x10}
      - {series: 'raftkv_is_leader{job="raftkv-healthy", instance="a"}', values: 1+0x10}
      - {series: 'raftkv_is_leader{job="raftkv-faulty", instance="a"}', values: 1+0x10}
      - {series: 'up{job="raftkv-vanished"}', values: 1 1 stale}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RaftkvMemberMissing", alertstate="firing"})
        eval_time: 10m
        exp_samples: [{labels: '{job="raftkv-faulty"}', value: 1}]
      - expr: count by (job) (ALERTS{alertname="RaftkvNoLeader", alertstate="firing"})
        eval_time: 10m
        exp_samples: [{labels: '{job="raftkv-vanished"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'raftkv_archive_timestamp_seconds{job="raftkv",archive="working",instance="before"}', values: 1+0x10}
      - {series: 'raftkv_archive_timestamp_seconds{job="raftkv",archive="working",instance="never"}', values: 0+0x10}
      - {series: 'raftkv_archive_timestamp_seconds{job="raftkv",archive="working",instance="now"}', values: 1+60x10}
      - {series: 'raftkv_archive_timestamp_seconds{job="raftkv",archive="expected"}', values: 0+0x10}
      - {series: 'raftkv_archive_timestamp_seconds{job="raftkv",archive="forgotten"}', values: 1+0x2 stale}
    promql_expr_test:
      - expr: count by (archive) (ALERTS{alertname="RaftkvArchiveStale", alertstate="firing"})
        eval_time: 10m
        exp_samples: [{labels: '{archive="expected"}', value: 1}, {labels: '{archive="forgotten"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'raftkv_problem{job="raftkv-healthy",kind="frozen"}', values: 0+0x10}
      - {series: 'raftkv_problem{job="raftkv-faulty",kind="frozen"}', values: 1+0x10}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RaftkvFrozen", alertstate="firing"})
        eval_time: 10m
        exp_samples: [{labels: '{job="raftkv-faulty"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'raftkv_problem{job="raftkv-healthy",kind="not_connected"}', values: 0+0x10}
      - {series: 'raftkv_problem{job="raftkv-faulty",kind="not_connected"}', values: 1+0x10}
      - {series: 'raftkv_problem{job="raftkv-down",instance="a",kind="not_connected"}', values: 1+0x10}
      - {series: 'up{job="raftkv-down",instance="b"}', values: 0+0x10}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RaftkvNodesNotConnected", alertstate="firing"})
        eval_time: 10m
        exp_samples: [{labels: '{job="raftkv-faulty"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'raftkv_problem{job="raftkv-healthy",kind="certificate"}', values: 0+0x10}
      - {series: 'raftkv_problem{job="raftkv-healthy",kind="paused"}', values: 0 1 1 0 0 1 1 0 1 1 1}
      - {series: 'raftkv_problem{job="raftkv-healthy",kind="clients_refused"}', values: 1+0x10}
      - {series: 'raftkv_problem{job="raftkv-faulty",kind="certificate"}', values: 1+0x10}
      - {series: 'raftkv_ready{job="raftkv-faulty"}', values: 1+0x10}
      - {series: 'raftkv_problem{job="raftkv-unready",kind="catching_up"}', values: 1+0x10}
      - {series: 'raftkv_ready{job="raftkv-unready"}', values: 0+0x10}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RaftkvProblem", alertstate="firing"})
        eval_time: 10m
        exp_samples: [{labels: '{job="raftkv-faulty"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'raftkv_problem{job="raftkv-healthy",kind="alone"}', values: 0+0x9 1}
      - {series: 'raftkv_problem{job="raftkv-faulty",kind="alone"}', values: 1+0x10}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RaftkvPairAlone", alertstate="firing"})
        eval_time: 10m
        exp_samples: [{labels: '{job="raftkv-faulty"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'raftkv_problem{job="raftkv-healthy",kind="witness_unusable"}', values: 0+0x9 1}
      - {series: 'raftkv_problem{job="raftkv-faulty",kind="witness_unusable"}', values: 1+0x10}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RaftkvWitnessUnusable", alertstate="firing"})
        eval_time: 10m
        exp_samples: [{labels: '{job="raftkv-faulty"}', value: 1}]
  # Only the faulty cluster keeps two voters without a witness.
  - interval: 1m
    input_series:
      - {series: 'raftkv_voters{job="raftkv-healthy"}', values: 2+0x10}
      - {series: 'raftkv_is_leader{job="raftkv-healthy"}', values: 1+0x10}
      - {series: 'raftkv_is_pair_member{job="raftkv-healthy"}', values: 1+0x10}
      - {series: 'raftkv_voters{job="raftkv-growing"}', values: 1 1 2+0x8}
      - {series: 'raftkv_is_leader{job="raftkv-growing"}', values: 1+0x10}
      - {series: 'raftkv_is_pair_member{job="raftkv-growing"}', values: 0+0x10}
      - {series: 'raftkv_voters{job="raftkv-faulty"}', values: 2+0x10}
      - {series: 'raftkv_is_leader{job="raftkv-faulty"}', values: 1+0x10}
      - {series: 'raftkv_is_pair_member{job="raftkv-faulty"}', values: 0+0x10}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RaftkvNoWitness", alertstate="firing"})
        eval_time: 10m
        exp_samples: [{labels: '{job="raftkv-faulty"}', value: 1}]
  # Only the follower of the faulty pair cannot take over.
  - interval: 1m
    input_series:
      - {series: 'raftkv_failures_tolerated{job="raftkv-healthy",instance="leader"}', values: 1+0x10}
      - {series: 'raftkv_is_pair_member{job="raftkv-healthy",instance="leader"}', values: 1+0x10}
      - {series: 'raftkv_is_leader{job="raftkv-healthy",instance="leader"}', values: 1+0x10}
      - {series: 'raftkv_voters{job="raftkv-healthy",instance="leader"}', values: 2+0x10}
      - {series: 'raftkv_failures_tolerated{job="raftkv-healthy",instance="standby"}', values: 0+0x10}
      - {series: 'raftkv_is_pair_member{job="raftkv-healthy",instance="standby"}', values: 0+0x10}
      - {series: 'raftkv_is_leader{job="raftkv-healthy",instance="standby"}', values: 0+0x10}
      - {series: 'raftkv_voters{job="raftkv-healthy",instance="standby"}', values: 2+0x10}
      - {series: 'raftkv_failures_tolerated{job="raftkv-no-witness",instance="leader"}', values: 0+0x10}
      - {series: 'raftkv_is_pair_member{job="raftkv-no-witness",instance="leader"}', values: 0+0x10}
      - {series: 'raftkv_is_leader{job="raftkv-no-witness",instance="leader"}', values: 1+0x10}
      - {series: 'raftkv_voters{job="raftkv-no-witness",instance="leader"}', values: 2+0x10}
      - {series: 'raftkv_failures_tolerated{job="raftkv-faulty",instance="leader"}', values: 1+0x10}
      - {series: 'raftkv_is_pair_member{job="raftkv-faulty",instance="leader"}', values: 1+0x10}
      - {series: 'raftkv_is_leader{job="raftkv-faulty",instance="leader"}', values: 1+0x10}
      - {series: 'raftkv_voters{job="raftkv-faulty",instance="leader"}', values: 2+0x10}
      - {series: 'raftkv_failures_tolerated{job="raftkv-faulty",instance="follower"}', values: 0+0x10}
      - {series: 'raftkv_is_pair_member{job="raftkv-faulty",instance="follower"}', values: 1+0x10}
      - {series: 'raftkv_is_leader{job="raftkv-faulty",instance="follower"}', values: 0+0x10}
      - {series: 'raftkv_voters{job="raftkv-faulty",instance="follower"}', values: 2+0x10}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RaftkvNoFailureTolerated", alertstate="firing"})
        eval_time: 10m
        exp_samples: [{labels: '{job="raftkv-faulty"}', value: 1}]
