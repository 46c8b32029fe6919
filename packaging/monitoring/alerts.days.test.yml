# Like alerts.test.yml, for alerts that take days to fire. promtool evaluates all rules at each step, so the steps are long here.
rule_files: [alerts.yml]
evaluation_interval: 1h
tests:
  - interval: 1h
    input_series:
      - {series: 'raftkv_last_backup_timestamp_seconds{job="raftkv-healthy"}', values: 1+3600x50}
      - {series: 'raftkv_last_backup_timestamp_seconds{job="raftkv-without-backups"}', values: 0+0x50}
      - {series: 'raftkv_last_backup_timestamp_seconds{job="raftkv-faulty"}', values: 1+0x5 0+0x44}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RaftkvBackupOverdue", alertstate="firing"})
        eval_time: 50h
        exp_samples: [{labels: '{job="raftkv-faulty"}', value: 1}]
