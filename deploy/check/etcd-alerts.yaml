# The condition behind each alert of etcd's monitoring mixin (contrib/mixin in etcd's repository), with the alert's lowest threshold.
# `queries` asks running members for them.

quiet:
  etcdMembersDown: up == 0 or increase(etcd_network_peer_sent_failures_total[1h]) > 0
  etcdInsufficientMembers: avg(up) <= 0.5
  etcdNoLeader: etcd_server_has_leader < 1
  etcdHighNumberOfLeaderChanges: increase(etcd_server_leader_changes_seen_total[1h]) >= 4
  # The test waits for the first leader with reads, which may fail.
  etcdHighNumberOfFailedGRPCRequests: >-
    grpc_server_handled_total{grpc_method!="Range",
      grpc_code=~"DataLoss|DeadlineExceeded|FailedPrecondition|Internal|ResourceExhausted|Unavailable|Unknown"}
    > ignoring (grpc_code) group_left 0.01 * grpc_server_started_total
  etcdHighNumberOfFailedProposals: rate(etcd_server_proposals_failed_total[5s]) > 5
  etcdDatabaseQuotaLowSpace: etcd_mvcc_db_total_size_in_bytes > 0.95 * etcd_server_quota_backend_bytes
  etcdExcessiveDatabaseGrowth: etcd_server_quota_backend_bytes < predict_linear(etcd_mvcc_db_total_size_in_bytes[1h], 14400)
  etcdDatabaseHighFragmentationRatio: etcd_mvcc_db_total_size_in_use_in_bytes > 100 * 2^20 < etcd_mvcc_db_total_size_in_bytes / 2
  etcdGRPCRequestsSlow, by calls that wait: grpc_server_handling_seconds_count{grpc_method=~"Lock|Campaign|Checkup"}

# These judge the machine, so they are printed, and fail no check.
about-speed:
  etcdGRPCRequestsSlow: histogram_quantile(0.99, grpc_server_handling_seconds_bucket{grpc_type="unary"}) > 0.15
  etcdMemberCommunicationSlow: histogram_quantile(0.99, etcd_network_peer_round_trip_time_seconds_bucket) > 0.15
  etcdHighFsyncDurations: histogram_quantile(0.99, etcd_disk_wal_fsync_duration_seconds_bucket) > 0.5
  etcdHighCommitDurations: histogram_quantile(0.99, etcd_disk_backend_commit_duration_seconds_bucket) > 0.25
