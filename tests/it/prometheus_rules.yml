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
      # Neither a new server nor a standby counts as a cluster without a backup.
      - { series: 'dkc_backup_timestamp_seconds{cluster="good",node="2"}', values: 0+0x340 }
      - { series: 'dkc_backup_timestamp_seconds{cluster="standby"}', values: 0+0x340 }
      - { series: 'dkc_standby_lag_seconds{cluster="standby"}', values: 1+0x340 }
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
          - { labels: '{alertname="DkcBackupMissing",cluster="cache"}', value: 1 }
          - { labels: '{alertname="DkcBackupOld",cluster="bad"}', value: 1 }
          - { labels: '{alertname="DkcCertificateExpiring",cluster="bad"}', value: 1 }
          - { labels: '{alertname="DkcCommandsRefused",cluster="bad"}', value: 1 }
          - { labels: '{alertname="DkcDiskFilling",cluster="bad"}', value: 1 }
          - { labels: '{alertname="DkcDiskNearlyFull",cluster="bad"}', value: 1 }
          - { labels: '{alertname="DkcFollowerBehind",cluster="bad"}', value: 1 }
          - { labels: '{alertname="DkcNoLeader",cluster="bad"}', value: 1 }
          - { labels: '{alertname="DkcStandbyBehind",cluster="bad"}', value: 1 }
  # Server 1 and slave a are in maintenance. Server 2 and slave b have failed, and so has server 1 of "bad".
  - interval: 5m
    input_series:
      - { series: 'dkc_maintenance{cluster="c0",instance="0",uuid="1",server="1"}', values: 1+0x340 }
      - { series: 'dkc_maintenance{cluster="c0",instance="0",uuid="a"}', values: 1+0x340 }
      - { series: 'dkc_maintenance{cluster="bad",instance="0",uuid="0",server="0"}', values: 0+0x340 }
      - { series: 'up{cluster="c0",job="dkc-server",instance="1"}', values: 1 0+0x340 }
      - { series: 'dkc_info{cluster="c0",job="dkc-server",instance="1",uuid="1"}', values: 1 stale }
      - { series: 'up{cluster="c0",job="dkc-server",instance="2"}', values: 1 0+0x340 }
      - { series: 'dkc_info{cluster="c0",job="dkc-server",instance="2",uuid="2"}', values: 1 stale }
      - { series: 'up{cluster="c0",job="dkc-slave",instance="a"}', values: 1 0+0x340 }
      - { series: 'dkc_slave_info{cluster="c0",job="dkc-slave",instance="a",uuid="a"}', values: 1 stale }
      - { series: 'up{cluster="c0",job="dkc-slave",instance="b"}', values: 1 0+0x340 }
      - { series: 'dkc_slave_info{cluster="c0",job="dkc-slave",instance="b",uuid="b"}', values: 1 stale }
      - { series: 'dkc_tablets_missing_replicas{cluster="c0"}', values: 3+0x340 }
      - { series: 'dkc_peer_unanswered_seconds{cluster="c0",server="1"}', values: 99+0x340 }
      - { series: 'dkc_slave_server_up{cluster="c0",server="1"}', values: 0+0x340 }
      - { series: 'dkc_tablets_missing_replicas{cluster="bad"}', values: 3+0x340 }
      - { series: 'dkc_peer_unanswered_seconds{cluster="bad",server="1"}', values: 99+0x340 }
      - { series: 'dkc_slave_server_up{cluster="bad",server="1"}', values: 0+0x340 }
    promql_expr_test:
      - expr: count by (alertname, cluster, instance) (ALERTS{alertstate="firing"})
        eval_time: 1h
        exp_samples:
          - { labels: '{alertname="DkcServerDown",cluster="c0",instance="2"}', value: 1 }
          - { labels: '{alertname="DkcSlaveDown",cluster="c0",instance="b"}', value: 1 }
          - { labels: '{alertname="DkcReplicasMissing",cluster="bad"}', value: 1 }
          - { labels: '{alertname="DkcServersApart",cluster="bad"}', value: 1 }
          - { labels: '{alertname="DkcSlaveLacksServer",cluster="bad"}', value: 1 }
      - expr: count by (alertname) (ALERTS{alertstate="firing",cluster="c0"})
        eval_time: 25h
        exp_samples:
          - { labels: '{alertname="DkcServerDown"}', value: 2 }
          - { labels: '{alertname="DkcSlaveDown"}', value: 2 }
  # A leader of "bad" knows of an incomplete replica. In "good", only a server that leads nothing misses some.
  - interval: 5m
    input_series:
      - { series: 'dkc_tablets_missing_replicas{cluster="bad",instance="0"}', values: 1+0x3 }
      - { series: 'dkc_tablets_missing_replicas{cluster="bad",instance="1"}', values: 0+0x3 }
      - { series: 'dkc_raft_is_leader{cluster="bad",instance="0",group="1"}', values: 1+0x3 }
      - { series: 'dkc_tablets_missing_replicas{cluster="good",instance="0"}', values: 1+0x3 }
      - { series: 'dkc_tablets_missing_replicas{cluster="good",instance="1"}', values: 0+0x3 }
      - { series: 'dkc_raft_is_leader{cluster="good",instance="0",group="1"}', values: 0+0x3 }
      - { series: 'dkc_raft_is_leader{cluster="good",instance="1",group="1"}', values: 1+0x3 }
    promql_expr_test:
      - expr: count by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="DkcReplicasMissing",cluster="bad"}', value: 1 }
  # Only a server that the ring is known to lack counts as removed. The targets of "agent" have no label ring_host.
  - interval: 5m
    input_series:
      - { series: 'up{job="dkc-server",cluster="c0",ring_host="alive"}', values: 1+0x3 }
      - { series: 'up{job="dkc-server",cluster="c0",ring_host="dead"}', values: 0+0x3 }
      - { series: 'up{job="dkc-server",cluster="c0",ring_host="removed"}', values: 0+0x3 }
      - { series: 'dkc_member{cluster="c0",ring_host="alive",member_host="alive"}', values: 1+0x3 }
      - { series: 'dkc_member{cluster="c0",ring_host="alive",member_host="dead"}', values: 1+0x3 }
      - { series: 'dkc_member{cluster="c0",ring_host="alive",member_host="new"}', values: 1+0x3 }
      - { series: 'up{job="dkc-server",cluster="dark",ring_host="dead"}', values: 0+0x3 }
      - { series: 'up{job="dkc-server",cluster="agent"}', values: 0+0x3 }
      - { series: 'dkc_member{cluster="agent",member_host="dead"}', values: 1+0x3 }
    promql_expr_test:
      - expr: count by (alertname, cluster, ring_host) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="DkcServerDown",cluster="c0",ring_host="dead"}', value: 1 }
          - { labels: '{alertname="DkcServerDown",cluster="dark",ring_host="dead"}', value: 1 }
          - { labels: '{alertname="DkcServerDown",cluster="agent"}', value: 1 }
          - { labels: '{alertname="DkcServerNotScraped",cluster="c0",ring_host="new"}', value: 1 }
