# Unit tests of the rules whose logic goes beyond a comparison, for `promtool test rules`.
rule_files: [../alerts.yaml]
evaluation_interval: 15s
tests:
  - name: a dead server keeps its alert, and other jobs get none
    interval: 1m
    input_series:
      - { series: 'pinion_build_info{job="cache", instance="a"}', values: 1 1 stale }
      - { series: 'up{job="cache", instance="a"}', values: 1 1 0x90 }
      - { series: 'up{job="web", instance="b"}', values: 1 1 0x90 }
      - { series: 'up{job="pinion", instance="never-seen"}', values: 0x5 stale }
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples: [{ labels: '{instance="a"}', value: 1 }, { labels: '{instance="never-seen"}', value: 1 }]
      - expr: count by (instance) (ALERTS{alertstate="firing"})
        eval_time: 90m
        exp_samples: [{ labels: '{instance="a"}', value: 1 }]

  - name: unserved slots fire once per cluster, with a link to the configured docs
    interval: 15s
    external_labels: { pinion_docs: "https://example.org/docs" }
    input_series:
      - { series: 'pinion_cluster_slots{job="cache", instance="a", state="served"}', values: 10922x8 }
      - { series: 'pinion_cluster_slots{job="cache", instance="a", state="down"}', values: 5461x8 }
      - { series: 'pinion_cluster_slots{job="cache", instance="a", state="unassigned"}', values: 1x8 }
      - { series: 'pinion_cluster_slots{job="cache", instance="b", state="down"}', values: 5461x8 }
      - { series: 'pinion_cluster_slots{job="other", instance="c", state="down"}', values: 0x8 }
    alert_rule_test:
      - alertname: PinionSlotsUnserved
        eval_time: 1m
        exp_alerts:
          - exp_labels: { job: cache, severity: critical, problem: slots-unserved }
            exp_annotations:
              summary: 5462 slots of cache are not served
              description: >-
                Requests for their keys fail. `pinion-ctl cluster status` shows the primary that is down. Restart it, or
                promote a replica with `pinion-ctl cluster failover`.
              runbook_url: https://example.org/docs/operate/runbooks.md#slots-unserved

  - name: a server has one alert for all its certificates, with a link to the installed docs
    interval: 15s
    input_series:
      - { series: 'pinion_tls_certificate_expires_in_seconds{instance="a", certificate="server"}', values: 518400x8 }
      - { series: 'pinion_tls_certificate_expires_in_seconds{instance="a", certificate="client"}', values: 518400x8 }
      - { series: 'pinion_tls_certificate_expires_in_seconds{instance="b", certificate="server"}', values: 518400x8 }
      - { series: 'pinion_tls_certificate_expires_in_seconds{instance="b", certificate="ca"}', values: -5x8 }
      - { series: 'pinion_problem{instance="a", problem="certificate-expiring"}', values: 2x8 }
      - { series: 'pinion_problem{instance="b", problem="certificate-expiring"}', values: 3x8 }
      # A new certificate with a lifetime of one day.
      - { series: 'pinion_tls_certificate_expires_in_seconds{instance="c", certificate="server"}', values: 86400x8 }
      - { series: 'pinion_problem{instance="c", problem="certificate-expiring"}', values: 0x8 }
    alert_rule_test:
      - alertname: PinionCertificateExpiring
        eval_time: 2m
        exp_alerts:
          - exp_labels: { instance: a, severity: warning, problem: certificate-expiring }
            exp_annotations:
              summary: A TLS certificate of a expires in 6d 0h 0m 0s
              description: '`pinion-ctl doctor` names the one that is due. Replace its file; the server reloads it.'
              runbook_url: file:///usr/share/doc/pinion/docs/operate/runbooks.md#certificate-expiring
          - exp_labels: { instance: b, severity: critical, problem: certificate-expiring }
            exp_annotations:
              summary: A TLS certificate of b has expired
              description: >-
                New TLS connections fail. INFO tls shows which one. Replace its file; the server reloads it.
              runbook_url: file:///usr/share/doc/pinion/docs/operate/runbooks.md#certificate-expiring

  - name: an invalid file fires, but not a key that is replaced shortly after its certificate
    interval: 15s
    input_series:
      - { series: 'pinion_problem{instance="invalid", problem="reload-failed"}', values: 2x4 }
      - { series: 'pinion_problem{instance="brief", problem="reload-failed"}', values: 0 0 0 2 2 }
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertstate="firing"})
        eval_time: 1m
        exp_samples: [{ labels: '{instance="invalid"}', value: 1 }]

  - name: unchecked peer names fire once per cluster, as information
    interval: 1m
    input_series:
      - { series: 'pinion_problem{job="cache", instance="a", problem="tls-peer-name-unchecked"}', values: 1x15 }
      - { series: 'pinion_problem{job="cache", instance="b", problem="tls-peer-name-unchecked"}', values: 1x15 }
      - { series: 'pinion_problem{job="other", instance="c", problem="tls-peer-name-unchecked"}', values: 0x15 }
    alert_rule_test:
      - alertname: PinionTlsPeerNameUnchecked
        eval_time: 15m
        exp_alerts:
          - exp_labels: { job: cache, severity: info, problem: tls-peer-name-unchecked }
            exp_annotations:
              summary: 2 server(s) of cache do not verify the names of their TLS peers
              description: >-
                Outgoing links accept any certificate from the CA. `pinion-ctl doctor` names the setting to change.
              runbook_url: file:///usr/share/doc/pinion/docs/operate/runbooks.md#tls-peer-name-unchecked

  - name: only a recent failover that may have lost writes fires
    interval: 15s
    input_series:
      - { series: 'pinion_cluster_failover_loss_seconds{job="lossy", instance="a"}', values: 1.2x4 }
      - { series: 'pinion_problem{job="lossy", instance="a", problem="recent-failover"}', values: 1x4 }
      - { series: 'pinion_cluster_failover_loss_seconds{job="lossless", instance="b"}', values: 0x4 }
      - { series: 'pinion_problem{job="lossless", instance="b", problem="recent-failover"}', values: 1x4 }
      - { series: 'pinion_cluster_failover_loss_seconds{job="long-ago", instance="c"}', values: 1.2x4 }
      - { series: 'pinion_problem{job="long-ago", instance="c", problem="recent-failover"}', values: 0x4 }
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertstate="firing"})
        eval_time: 1m
        exp_samples: [{ labels: '{job="lossy"}', value: 1 }]

  - name: notices, a full sync and a dead node's score raise nothing
    interval: 1m
    input_series:
      - { series: 'pinion_problem{job="cache", instance="a", problem="idle-cores"}', values: 1x10 }
      - { series: 'pinion_replication_link_down_seconds{job="cache", instance="a"}', values: 0+60x10 }
      - { series: 'pinion_replication_sync_in_progress{job="cache", instance="a"}', values: 1x10 }
      - { series: 'pinion_cluster_node_score{job="cache", instance="a", node="b"}', values: 0x10 }
      - { series: 'pinion_cluster_node_state{job="cache", instance="a", node="b", state="down"}', values: 1x10 }
    promql_expr_test:
      - { expr: ALERTS, eval_time: 10m, exp_samples: [] }

  - name: idle cores fire despite short gaps, but not for one burst
    interval: 15s
    input_series:
      - { series: 'pinion_problem{instance="gaps", problem="idle-cores"}', values: 2 0 2 0 2 }
      - { series: 'pinion_problem{instance="burst", problem="idle-cores"}', values: 2 0 0 0 0 }
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertstate="firing"})
        eval_time: 1m
        exp_samples: [{ labels: '{instance="gaps"}', value: 1 }]
