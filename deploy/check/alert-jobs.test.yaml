# Cases for `promtool test rules`: which scrape jobs the alerts apply to. Each case lists all alerts that fire.
rule_files: [../alerts.yaml]
evaluation_interval: 1m
tests:
  - name: faults of other software with the same metrics raise no alert
    interval: 1m
    input_series:
      - {series: 'up{job="east", instance="a"}', values: 1x30}
      - {series: 'kvorum_voters{job="east", instance="a"}', values: 1x30}
      - {series: 'up{job="etcd", instance="b"}', values: 0x30}
      - {series: 'etcd_server_has_leader{job="etcd", instance="a"}', values: 0x30}
      - {series: 'raft_leader_elections_total{job="etcd", instance="a"}', values: 0+1x30}
      - {series: 'etcd_server_proposals_committed_total{job="etcd", instance="a"}', values: 50000x30}
      - {series: 'etcd_server_proposals_applied_total{job="etcd", instance="a"}', values: 0x30}
      - {series: 'etcd_server_proposals_failed_total{job="etcd", instance="a"}', values: 0+60x30}
      - {series: 'process_open_fds{job="etcd", instance="a"}', values: 900x30}
      - {series: 'process_max_fds{job="etcd", instance="a"}', values: 1000x30}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="etcd", instance="a", le="2"}', values: 0+10x30}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="etcd", instance="a", le="+Inf"}', values: 0+10x30}
      - {series: 'grpc_server_handling_seconds_bucket{job="etcd", instance="a", grpc_method="Put", le="2"}', values: 0+10x30}
      - {series: 'grpc_server_handling_seconds_bucket{job="etcd", instance="a", grpc_method="Put", le="+Inf"}', values: 0+10x30}
    promql_expr_test:
      - expr: count by (alertname, job, instance) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples: []

  - name: the log indexes of two clusters are not compared
    interval: 1m
    input_series:
      - {series: 'up{job="east", instance="a"}', values: 1x30}
      - {series: 'kvorum_voters{job="east", instance="a"}', values: 1x30}
      - {series: 'etcd_server_proposals_committed_total{job="east", instance="a"}', values: 900000x30}
      - {series: 'etcd_server_proposals_applied_total{job="east", instance="a"}', values: 900000x30}
      - {series: 'up{job="west", instance="a"}', values: 1x30}
      - {series: 'kvorum_voters{job="west", instance="a"}', values: 1x30}
      - {series: 'etcd_server_proposals_committed_total{job="west", instance="a"}', values: 100x30}
      - {series: 'etcd_server_proposals_applied_total{job="west", instance="a"}', values: 100x30}
    promql_expr_test:
      - expr: count by (alertname, job, instance) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples: []

  - name: a cluster whose members are all down is reported beside a healthy one
    interval: 1m
    input_series:
      - {series: 'up{job="east", instance="a"}', values: 1x30}
      - {series: 'kvorum_voters{job="east", instance="a"}', values: 1x30}
      - {series: 'up{job="west", instance="a"}', values: 1x5 0x25}
      - {series: 'kvorum_voters{job="west", instance="a"}', values: 1x5 stale}
    promql_expr_test:
      - expr: count by (alertname, job, instance) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples:
          - {labels: '{alertname="KvorumQuorumLost", job="west"}', value: 1}
          - {labels: '{alertname="KvorumMemberDown", job="west", instance="a"}', value: 1}

  - name: a member that has never started is reported
    interval: 1m
    input_series:
      - {series: 'up{job="east", instance="a"}', values: 1x30}
      - {series: 'kvorum_voters{job="east", instance="a"}', values: 1x30}
      - {series: 'up{job="east", instance="b"}', values: 0x30}
    promql_expr_test:
      - expr: count by (alertname, job, instance) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples:
          - {labels: '{alertname="KvorumMemberDown", job="east", instance="b"}', value: 1}

  - name: the job raft-kv-store is reported even if no member has ever started
    interval: 1m
    input_series:
      - {series: 'up{job="raft-kv-store", instance="a"}', values: 0x30}
    promql_expr_test:
      - expr: count by (alertname, job, instance) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples:
          - {labels: '{alertname="KvorumMemberDown", job="raft-kv-store", instance="a"}', value: 1}

  - name: members that wait in discovery are reported
    interval: 1m
    input_series:
      - {series: 'etcd_server_has_leader{job="raft-kv-store", instance="a"}', values: 0x30}
      - {series: 'up{job="east", instance="a"}', values: 1x30}
      - {series: 'kvorum_voters{job="east", instance="a"}', values: 1x5 stale}
      - {series: 'etcd_server_has_leader{job="east", instance="a"}', values: 1x5 0x25}
    promql_expr_test:
      - expr: count by (alertname, job, instance) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples:
          - {labels: '{alertname="KvorumNoLeader", job="raft-kv-store", instance="a"}', value: 1}
          - {labels: '{alertname="KvorumNoLeader", job="east", instance="a"}', value: 1}
          - {labels: '{alertname="KvorumQuorumLost", job="east"}', value: 1}
