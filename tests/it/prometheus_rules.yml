# Series for `promtool test rules`. The cluster "bad" has every problem, and "good" has none. Time starts at 0.
rule_files: [../../packaging/monitoring/alerts.yml]
evaluation_interval: 5m
tests:
  - interval: 5m
    input_series:
      - { series: 'dkc_disk_free_bytes{cluster="bad"}', values: 400e6+0x340 }
      - { series: 'dkc_disk_free_bytes{cluster="good"}', values: 40e9+0x340 }
      - { series: 'dkc_disk_size_bytes{cluster="bad"}', values: 100e9+0x340 }
      - { series: 'dkc_disk_size_bytes{cluster="good"}', values: 100e9+0x340 }
      - { series: 'dkc_disk_reserve_bytes{cluster="bad"}', values: 256e6+0x340 }
      - { series: 'dkc_disk_reserve_bytes{cluster="good"}', values: 256e6+0x340 }
      - { series: 'dkc_certificate_expiry_timestamp_seconds{cluster="bad",certificate="node"}', values: 1e6+0x340 }
      - { series: 'dkc_certificate_expiry_timestamp_seconds{cluster="good",certificate="node"}', values: 3e6+0x340 }
      - { series: 'dkc_certificate_expiry_timestamp_seconds{cluster="bad",certificate="issuer"}', values: 3e6+0x340 }
      - { series: 'dkc_certificate_expiry_timestamp_seconds{cluster="good",certificate="issuer"}', values: 9e7+0x340 }
      - { series: 'dkc_backup_timestamp_seconds{cluster="bad"}', values: 1+0x340 }
      - { series: 'dkc_backup_timestamp_seconds{cluster="good",node="0"}', values: 1+0x340 }
      - { series: 'dkc_backup_timestamp_seconds{cluster="good",node="1"}', values: 50000+0x340 }
      - { series: 'dkc_backup_timestamp_seconds{cluster="cache"}', values: 0+0x340 }
      # A server that missed the consumer's latest report does not raise the alert.
      - { series: 'dkc_feed_lag_seconds{cluster="good",consumer="standby c1",node="0"}', values: 900+0x340 }
      - { series: 'dkc_feed_lag_seconds{cluster="good",consumer="standby c1",node="1"}', values: 1+0x340 }
      - { series: 'dkc_feed_lag_seconds{cluster="bad",consumer="standby c1",node="0"}', values: 900+0x340 }
      - { series: 'dkc_standby_lag_seconds{cluster="good"}', values: 1+0x340 }
      - { series: 'dkc_standby_lag_seconds{cluster="bad"}', values: 900+0x340 }
      # One server that does not know the leader is no outage, and another cluster's leader does not hide one.
      - { series: 'dkc_raft_leader{cluster="good",group="1",node="0"}', values: 0+0x340 }
      - { series: 'dkc_raft_leader{cluster="good",group="1",node="1"}', values: 2+0x340 }
      - { series: 'dkc_raft_leader{cluster="bad",group="1",node="0"}', values: 0+0x340 }
      - { series: 'dkc_slave_refusals_total{cluster="good",reason="value"}', values: 7+0x340 }
      - { series: 'dkc_slave_refusals_total{cluster="bad",reason="value"}', values: 0+1x340 }
    promql_expr_test:
      - expr: count by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 27h
        exp_samples:
          - { labels: '{alertname="DkcAuthorityExpiring",cluster="bad"}', value: 1 }
          - { labels: '{alertname="DkcBackupOld",cluster="bad"}', value: 1 }
          - { labels: '{alertname="DkcCertificateExpiring",cluster="bad"}', value: 1 }
          - { labels: '{alertname="DkcCommandsRefused",cluster="bad"}', value: 1 }
          - { labels: '{alertname="DkcDiskFilling",cluster="bad"}', value: 1 }
          - { labels: '{alertname="DkcDiskNearlyFull",cluster="bad"}', value: 1 }
          - { labels: '{alertname="DkcFollowerBehind",cluster="bad"}', value: 1 }
          - { labels: '{alertname="DkcNoLeader",cluster="bad"}', value: 1 }
          - { labels: '{alertname="DkcStandbyBehind",cluster="bad"}', value: 1 }
