# Rules with the meaning of etcd's own alerts, on the series that those use. `.ci/alerts` runs them against raftkv.
groups:
  - name: etcd
    rules:
      - alert: EtcdMemberUnreachable
        # The other members report this, so it also covers a member that is no target any more.
        expr: sum by (job, To) (rate(etcd_network_peer_sent_failures_total[5s])) > 0.01
        for: 2s
      - alert: EtcdNoLeader
        expr: etcd_server_has_leader == 0
        for: 2s
      - alert: EtcdStoreFull
        expr: etcd_mvcc_db_total_size_in_bytes > 0.95 * etcd_server_quota_backend_bytes
        for: 2s
      - alert: EtcdCallsFail
        expr: >
          sum by (instance, grpc_method) (rate(grpc_server_handled_total{grpc_code=~"ResourceExhausted|Unavailable"}[5s]))
          > 0.05 * sum by (instance, grpc_method) (rate(grpc_server_handled_total[5s]))
        for: 2s
      - alert: EtcdFragmented
        expr: etcd_mvcc_db_total_size_in_use_in_bytes < 0.5 * etcd_mvcc_db_total_size_in_bytes
        for: 2s
