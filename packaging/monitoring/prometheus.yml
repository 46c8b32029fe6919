# Scrapes a cluster that requires TLS. docs/operating/production.md has the steps. Paths are relative to this file.
global: {scrape_interval: 15s, evaluation_interval: 15s}
rule_files: [alerts.yml]
scrape_configs:
  # The alerts need one job for each cluster, with `raftkv` in its name.
  - job_name: raftkv
    # For a cluster without TLS, leave out `scheme` and `tls_config`.
    scheme: https
    tls_config: {ca_file: ca.crt, cert_file: prometheus.crt, key_file: prometheus.key}
    static_configs:
      - targets: ["db0:7402", "db1:7402", "db2:7402"]
