# What the CloudWatch agent scrapes; see docs/operate/grafana.md. agent.json turns the results into metrics.
global:
  scrape_interval: 1m
  scrape_timeout: 10s
scrape_configs:
  - job_name: pinion
    static_configs: [{ targets: ["127.0.0.1:9121"] }]
    metric_relabel_configs:
      # The agent sends every series that it keeps to CloudWatch Logs, so keep only those that agent.json selects.
      - action: keep
        source_labels: [__name__]
        regex: "pinion_(\
          problem|\
          commands_total|\
          error_replies_total|\
          clients|\
          evicted_keys_total|\
          memory_used_bytes|\
          memory_limit_bytes|\
          cpu_seconds_total|\
          queue_delay_seconds|\
          replication_replica_lag_seconds|\
          origin_lag_seconds|\
          reads_total|\
          cluster_slots)"
