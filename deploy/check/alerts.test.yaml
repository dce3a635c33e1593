# Cases for `promtool test rules`: each alert fires on the fault that it describes, and none fires on a healthy cluster.
# The members are a, b and c. deploy/check/run repeats these cases under another name of the scrape job.
rule_files: [../alerts.yaml]
evaluation_interval: 10s
tests:
  - name: a healthy cluster
    interval: 10s
    input_series:
      - {series: 'up{job="raft-kv-store", instance="a"}', values: 1x180}
      - {series: 'up{job="raft-kv-store", instance="b"}', values: 1x180}
      - {series: 'up{job="raft-kv-store", instance="c"}', values: 1x180}
      - {series: 'kvorum_voters{job="raft-kv-store", instance="a"}', values: 3x180}
      - {series: 'etcd_server_has_leader{job="raft-kv-store", instance="a"}', values: 1x180}
      - {series: 'kvorum_peer_active{job="raft-kv-store", instance="a", To="2"}', values: 1x180}
      - {series: 'raft_leader_elections_total{job="raft-kv-store", instance="a"}', values: 1x90 2x90}
      - {series: 'etcd_server_proposals_committed_total{job="raft-kv-store", instance="a"}', values: 100000+100x180}
      - {series: 'etcd_server_proposals_applied_total{job="raft-kv-store", instance="a"}', values: 99990+100x180}
      - {series: 'etcd_server_proposals_failed_total{job="raft-kv-store", instance="a"}', values: 5x180}
      - {series: 'kvorum_space_exhausted{job="raft-kv-store", instance="a"}', values: 0x180}
      - {series: 'process_open_fds{job="raft-kv-store", instance="a"}', values: 100x180}
      - {series: 'process_max_fds{job="raft-kv-store", instance="a"}', values: 1000x180}
    alert_rule_test:
      - {alertname: KvorumQuorumLost, eval_time: 30m}
      - {alertname: KvorumNoLeader, eval_time: 30m}
      - {alertname: KvorumMemberDown, eval_time: 30m}
      - {alertname: KvorumPeerUnreachable, eval_time: 30m}
      - {alertname: KvorumFrequentElections, eval_time: 30m}
      - {alertname: KvorumApplyLag, eval_time: 30m}
      - {alertname: KvorumProposalsFailing, eval_time: 30m}
      - {alertname: KvorumDiskFull, eval_time: 30m}
      - {alertname: KvorumFileDescriptors, eval_time: 30m}

  - name: one member is down, then two
    interval: 10s
    input_series:
      - {series: 'up{job="raft-kv-store", instance="a"}', values: 1x90}
      - {series: 'up{job="raft-kv-store", instance="b"}', values: 1x30 0x60}
      - {series: 'up{job="raft-kv-store", instance="c"}', values: 1x12 0x78}
      - {series: 'kvorum_voters{job="raft-kv-store", instance="a"}', values: 3x90}
      - {series: 'kvorum_peer_active{job="raft-kv-store", instance="a", To="3"}', values: 1x12 0x78}
      - {series: 'etcd_server_has_leader{job="raft-kv-store", instance="a"}', values: 1x30 0x60}
    alert_rule_test:
      - alertname: KvorumMemberDown
        eval_time: 290s
        exp_alerts:
          - exp_labels: {job: raft-kv-store, instance: c, severity: warning}
            exp_annotations:
              summary: c does not respond.
              action: Restart the member. If it does not become ready, kvorum doctor names the cause and the next step.
      - alertname: KvorumPeerUnreachable
        eval_time: 290s
        exp_alerts:
          - exp_labels: {job: raft-kv-store, instance: a, To: 3, severity: warning}
            exp_annotations:
              summary: The leader a receives no responses from member 3.
              action: Look up the member ID with kvorum member list, and check the network between the two members.
      - {alertname: KvorumQuorumLost, eval_time: 290s}
      - alertname: KvorumQuorumLost
        eval_time: 400s
        exp_alerts:
          - exp_labels: {job: raft-kv-store, severity: critical}
            exp_annotations:
              summary: Half or more of the members are down or have no leader (quorum loss); writes and linearizable reads fail.
              action: Start the members that are down. If most of them have lost their disks, run kvorum recover on the machine of one.
      - {alertname: KvorumNoLeader, eval_time: 290s}
      - alertname: KvorumNoLeader
        eval_time: 400s
        exp_alerts:
          - exp_labels: {job: raft-kv-store, instance: a, severity: critical}
            exp_annotations:
              summary: a has no leader; it serves only serializable reads.
              action: If the other members have a leader, check this member's network. Otherwise check that a majority is running.

  - name: one member waits on an empty disk, then two
    interval: 10s
    input_series:
      - {series: 'up{job="raft-kv-store", instance="a"}', values: 1x90}
      - {series: 'up{job="raft-kv-store", instance="b"}', values: 1x90}
      - {series: 'up{job="raft-kv-store", instance="c"}', values: 1x90}
      - {series: 'kvorum_voters{job="raft-kv-store", instance="a"}', values: 3x90}
      - {series: 'etcd_server_has_leader{job="raft-kv-store", instance="a"}', values: 1x30 0x60}
      - {series: 'etcd_server_has_leader{job="raft-kv-store", instance="b"}', values: 1x30 0x60}
      - {series: 'etcd_server_has_leader{job="raft-kv-store", instance="c"}', values: 1x12 0x78}
    alert_rule_test:
      - {alertname: KvorumQuorumLost, eval_time: 290s}
      - alertname: KvorumQuorumLost
        eval_time: 400s
        exp_alerts:
          - exp_labels: {job: raft-kv-store, severity: critical}
            exp_annotations:
              summary: Half or more of the members are down or have no leader (quorum loss); writes and linearizable reads fail.
              action: Start the members that are down. If most of them have lost their disks, run kvorum recover on the machine of one.

  - name: the survivor is recovered without two lost machines
    interval: 10s
    input_series:
      - {series: 'up{job="raft-kv-store", instance="a"}', values: 1x90}
      - {series: 'up{job="raft-kv-store", instance="b"}', values: 1x12 0x78}
      - {series: 'up{job="raft-kv-store", instance="c"}', values: 1x12 0x78}
      - {series: 'kvorum_voters{job="raft-kv-store", instance="a"}', values: 3x30 1x60}
      - {series: 'kvorum_voters{job="raft-kv-store", instance="b"}', values: 3x12 stale}
      - {series: 'kvorum_voters{job="raft-kv-store", instance="c"}', values: 3x12 stale}
      - {series: 'etcd_server_has_leader{job="raft-kv-store", instance="a"}', values: 1x12 0x17 1x60}
    alert_rule_test:
      - {alertname: KvorumQuorumLost, eval_time: 400s}

  - name: two pods cannot be scheduled, and so are no targets any more
    interval: 10s
    input_series:
      - {series: 'up{job="raft-kv-store", instance="a"}', values: 1x90}
      - {series: 'up{job="raft-kv-store", instance="b"}', values: 1x12 stale}
      - {series: 'up{job="raft-kv-store", instance="c"}', values: 1x12 stale}
      - {series: 'kvorum_voters{job="raft-kv-store", instance="a"}', values: 3x90}
    alert_rule_test:
      - alertname: KvorumQuorumLost
        eval_time: 400s
        exp_alerts:
          - exp_labels: {job: raft-kv-store, severity: critical}
            exp_annotations:
              summary: Half or more of the members are down or have no leader (quorum loss); writes and linearizable reads fail.
              action: Start the members that are down. If most of them have lost their disks, run kvorum recover on the machine of one.

  - name: leaders come and go
    interval: 10s
    input_series:
      - {series: 'kvorum_voters{job="raft-kv-store", instance="a"}', values: 3x180}
      - {series: 'raft_leader_elections_total{job="raft-kv-store", instance="a"}', values: 1+1x90}
    alert_rule_test:
      - alertname: KvorumFrequentElections
        eval_time: 10m
        exp_alerts:
          - exp_labels: {job: raft-kv-store, severity: warning}
            exp_annotations:
              summary: The leader changed more than three times in 15 minutes.
              action: Check for slow disks (fsync latency), CPU starvation and packet loss, or raise the election timeout.

  - name: one member does not keep up
    interval: 10s
    input_series:
      - {series: 'kvorum_voters{job="raft-kv-store", instance="a"}', values: 3x180}
      - {series: 'etcd_server_proposals_committed_total{job="raft-kv-store", instance="a"}', values: 50000x90}
      - {series: 'etcd_server_proposals_applied_total{job="raft-kv-store", instance="a"}', values: 50000x90}
      - {series: 'etcd_server_proposals_committed_total{job="raft-kv-store", instance="b"}', values: 50000x90}
      - {series: 'etcd_server_proposals_applied_total{job="raft-kv-store", instance="b"}', values: 30000x90}
    alert_rule_test:
      - alertname: KvorumApplyLag
        eval_time: 10m
        exp_alerts:
          - exp_labels: {job: raft-kv-store, instance: b, severity: warning}
            exp_annotations:
              summary: b is 20000 entries behind the commit index.
              action: Compare its CPU and disk load with that of the other members.

  - name: a refuses requests (quota)
    interval: 1m
    input_series:
      - {series: 'kvorum_refusing{job="raft-kv-store", instance="a", state="quota"}', values: 0x10 1x20}
    alert_rule_test:
      - {alertname: KvorumMemberRefusing, eval_time: 11m}
      - alertname: KvorumMemberRefusing
        eval_time: 25m
        exp_alerts:
          - exp_labels: {job: raft-kv-store, instance: a, state: quota, severity: critical}
            exp_annotations:
              summary: a refuses requests (quota).
              action: kvorum doctor names the cause and the next step.

  - name: a is degraded (digest-differs)
    interval: 1m
    input_series:
      - series: 'kvorum_condition{job="raft-kv-store", instance="a", alert="KvorumMemberCondition", condition="digest-differs", severity="critical"}'
        values: 0x10 1x20
    alert_rule_test:
      - {alertname: KvorumMemberCondition, eval_time: 11m}
      - alertname: KvorumMemberCondition
        eval_time: 25m
        exp_alerts:
          - exp_labels: {job: raft-kv-store, instance: a, alert: KvorumMemberCondition, condition: digest-differs, severity: critical}
            exp_annotations:
              summary: a is degraded (digest-differs).
              action: kvorum doctor names the cause and the next step.

  - name: a is not ready for requests (cut-off)
    interval: 1m
    input_series:
      - {series: 'kvorum_refusing{job="raft-kv-store", instance="a", state="cut-off"}', values: 0x10 1x20}
    alert_rule_test:
      - {alertname: KvorumMemberNotReady, eval_time: 11m}
      - alertname: KvorumMemberNotReady
        eval_time: 25m
        exp_alerts:
          - exp_labels: {job: raft-kv-store, instance: a, state: cut-off, severity: warning}
            exp_annotations:
              summary: a is not ready for requests (cut-off).
              action: kvorum doctor names the cause and the next step.

  - name: One application fills the store of a
    interval: 1m
    input_series:
      - {series: 'kvorum_condition{job="raft-kv-store", instance="a", alert="KvorumSpaceLow"}', values: 0x10 1x20}
      - {series: 'kvorum_condition{job="raft-kv-store", instance="a", alert="KvorumPrefixRefused"}', values: 0x20 1x10}
    alert_rule_test:
      - {alertname: KvorumSpaceLow, eval_time: 10m}
      - alertname: KvorumSpaceLow
        eval_time: 11m
        exp_alerts:
          - exp_labels: {job: raft-kv-store, instance: a, alert: KvorumSpaceLow, severity: warning}
            exp_annotations:
              summary: The store of a is close to a quota.
              action: kvorum doctor names the prefix that fills it, and the cure.
      - {alertname: KvorumPrefixRefused, eval_time: 20m}
      - alertname: KvorumPrefixRefused
        eval_time: 21m
        exp_alerts:
          - exp_labels: {job: raft-kv-store, instance: a, alert: KvorumPrefixRefused, severity: critical}
            exp_annotations:
              summary: a has refused puts because of the soft quota.
              action: kvorum doctor names the prefix that fills the store, and the cure.

  - name: A disk of a has few free inodes
    interval: 1m
    input_series:
      - {series: 'kvorum_disk_low{job="raft-kv-store", instance="a", of="inodes"}', values: 0x10 1x20}
    alert_rule_test:
      - {alertname: KvorumDiskLow, eval_time: 11m}
      - alertname: KvorumDiskLow
        eval_time: 25m
        exp_alerts:
          - exp_labels: {job: raft-kv-store, instance: a, of: inodes, severity: warning}
            exp_annotations:
              summary: A disk of a has few free inodes.
              action: Delete keys and compact, or enlarge the disk. kvorum doctor names the directory.

  - name: a full disk, failing writes, no files left
    interval: 10s
    input_series:
      - {series: 'kvorum_voters{job="raft-kv-store", instance="a"}', values: 3x180}
      - {series: 'kvorum_space_exhausted{job="raft-kv-store", instance="a"}', values: 0x30 1x60}
      - {series: 'etcd_server_proposals_failed_total{job="raft-kv-store", instance="a"}', values: 0+5x90}
      - {series: 'process_open_fds{job="raft-kv-store", instance="a"}', values: 900x90}
      - {series: 'process_max_fds{job="raft-kv-store", instance="a"}', values: 1000x90}
    alert_rule_test:
      - {alertname: KvorumDiskFull, eval_time: 290s}
      - alertname: KvorumDiskFull
        eval_time: 10m
        exp_alerts:
          - exp_labels: {job: raft-kv-store, instance: a, severity: critical}
            exp_annotations:
              summary: a has a full disk; writes that need space are refused.
              action: Free or add disk space. Writes resume automatically.
      - alertname: KvorumProposalsFailing
        eval_time: 12m
        exp_alerts:
          - exp_labels: {job: raft-kv-store, instance: a, severity: warning}
            exp_annotations:
              summary: Writes sent to a fail.
              action: Read the errors that the clients receive. Usually the member has no leader, or the clients' timeouts are too short.
      - alertname: KvorumFileDescriptors
        eval_time: 10m
        exp_alerts:
          - exp_labels: {job: raft-kv-store, instance: a, severity: warning}
            exp_annotations:
              summary: a uses 90% of its file descriptors.
              action: Raise the limit of open files, or lower connections-max.

  - name: degraded members
    interval: 1m
    input_series:
      - {series: 'kvorum_store_damaged{job="raft-kv-store", instance="a"}', values: 0x5 1x4 0x80}
      - {series: 'kvorum_store_rebuilds_total{job="raft-kv-store", instance="a"}', values: 0x10 1x80}
      - {series: 'kvorum_catch_up_failures_total{job="raft-kv-store", instance="b"}', values: 0x10 1x80}
      - {series: 'kvorum_requests_shed_total{job="raft-kv-store", instance="c"}', values: 0+100x90}
    alert_rule_test:
      - {alertname: KvorumStoreDamaged, eval_time: 20m}
      - {alertname: KvorumStoreRebuilt, eval_time: 8m}
      - {alertname: KvorumStoreRebuilt, eval_time: 80m}
      - {alertname: KvorumMemberCannotCatchUp, eval_time: 8m}
      - {alertname: KvorumMemberShedding, eval_time: 8m}
      - alertname: KvorumStoreDamaged
        eval_time: 8m
        exp_alerts:
          - exp_labels: {job: raft-kv-store, instance: a, severity: critical}
            exp_annotations:
              summary: The store of a is damaged; the member serves no requests.
              action: The member rebuilds its store from a healthy peer automatically. If the alert persists, kvorum status shows the cause.
      - alertname: KvorumStoreRebuilt
        eval_time: 20m
        exp_alerts:
          - exp_labels: {job: raft-kv-store, instance: a, severity: warning}
            exp_annotations:
              summary: a has replaced a damaged store within the last hour.
              action: Check its disk and memory, then delete the damaged files that its log names.
      - alertname: KvorumMemberCannotCatchUp
        eval_time: 20m
        exp_alerts:
          - exp_labels: {job: raft-kv-store, instance: b, severity: warning}
            exp_annotations:
              summary: The leader b could not retain the log entries that a member needs after its snapshot.
              action: kvorum status names the member and the cause.
      - alertname: KvorumMemberShedding
        eval_time: 20m
        exp_alerts:
          - exp_labels: {job: raft-kv-store, instance: c, severity: warning}
            exp_annotations:
              summary: c is far behind and refuses requests.
              action: Compare its disk, CPU and network load with that of the other members.

  - name: a slow disk, and slow writes
    interval: 10s
    input_series:
      - {series: 'kvorum_voters{job="raft-kv-store", instance="a"}', values: 3x180}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="raft-kv-store", instance="a", le="0.16384"}', values: 0x180}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="raft-kv-store", instance="a", le="0.32768"}', values: 0+10x180}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="raft-kv-store", instance="a", le="+Inf"}', values: 0+10x180}
      - {series: 'grpc_server_handling_seconds_bucket{job="raft-kv-store", instance="a", grpc_method="Put", le="0.65536"}', values: 0x180}
      - {series: 'grpc_server_handling_seconds_bucket{job="raft-kv-store", instance="a", grpc_method="Put", le="1.31072"}', values: 0+10x180}
      - {series: 'grpc_server_handling_seconds_bucket{job="raft-kv-store", instance="a", grpc_method="Put", le="+Inf"}', values: 0+10x180}
      - {series: 'grpc_server_handling_seconds_bucket{job="raft-kv-store", instance="b", grpc_method="Range", le="1.31072"}', values: 0x180}
      - {series: 'grpc_server_handling_seconds_bucket{job="raft-kv-store", instance="b", grpc_method="Range", le="+Inf"}', values: 0+10x180}
    alert_rule_test:
      - alertname: KvorumSlowDisk
        eval_time: 25m
        exp_alerts:
          - exp_labels: {job: raft-kv-store, instance: a, severity: warning}
            exp_annotations:
              summary: The p99 fsync latency of a is 326ms.
              action: Move the data to a faster disk, or away from noisy neighbours.
      - alertname: KvorumSlowWrites
        eval_time: 25m
        exp_alerts:
          - exp_labels: {job: raft-kv-store, instance: a, severity: warning}
            exp_annotations:
              summary: The p99 write latency of a is 1.304s.
              action: Check the fsync latency and the leader's CPU load.

  - name: an API token enters the end of its life
    interval: 1m
    input_series:
      - {series: 'kvorum_condition{job="raft-kv-store", instance="a", alert="KvorumTokenExpires"}', values: 0x10 1x20}
    alert_rule_test:
      - {alertname: KvorumTokenExpires, eval_time: 15m}
      - alertname: KvorumTokenExpires
        eval_time: 17m
        exp_alerts:
          - exp_labels: {job: raft-kv-store, instance: a, alert: KvorumTokenExpires, severity: warning}
            exp_annotations:
              summary: a reports an API token that is about to expire, or has expired.
              action: kvorum token list shows which. Give its application a new token, and revoke the old one.

  - name: a certificate that expires in 14 days and 10 minutes, and one that is renewed after it has expired
    interval: 10s
    input_series:
      - {series: 'kvorum_certificate_expiry_timestamp_seconds{job="raft-kv-store", instance="a", setting="cert-file"}', values: 1210200x180}
      - {series: 'kvorum_certificate_expiry_timestamp_seconds{job="raft-kv-store", instance="b", setting="peer-cert-file"}', values: 60x30 31536000x150}
    alert_rule_test:
      - alertname: KvorumCertificateExpiresNow
        eval_time: 3m
        exp_alerts:
          - exp_labels: {job: raft-kv-store, instance: b, setting: peer-cert-file, severity: critical}
            exp_annotations:
              summary: The peer-cert-file of b has less than 2 days left, or has expired.
              action: Renew the certificate now. After it has expired, new connections fail.
      - {alertname: KvorumCertificateExpiresSoon, eval_time: 9m}
      - {alertname: KvorumCertificateExpiresNow, eval_time: 11m}
      - alertname: KvorumCertificateExpiresSoon
        eval_time: 11m
        exp_alerts:
          - exp_labels: {job: raft-kv-store, instance: a, setting: cert-file, severity: warning}
            exp_annotations:
              summary: The cert-file of a has less than 14 days left.
              action: Renew the certificate and replace its files. The member needs no restart.

  - name: damage in a log, and a backup that only one member knows for 10 minutes, and then none
    interval: 10s
    input_series:
      - {series: 'kvorum_log_damaged{job="raft-kv-store", instance="a"}', values: 1x60 0x120}
      - {series: 'kvorum_backup_age_seconds{job="raft-kv-store", instance="a"}', values: 2x59 0+10x120}
      - {series: 'kvorum_backup_age_seconds{job="raft-kv-store", instance="b"}', values: 0+10x180}
    alert_rule_test:
      - alertname: KvorumLogDamaged
        eval_time: 6m
        exp_alerts:
          - exp_labels: {job: raft-kv-store, instance: a, severity: critical}
            exp_annotations:
              summary: The log of a is damaged; a restart of the member may fail.
              action: The member replaces the file once no peer and no backup needs it. If the alert persists, save a snapshot, and restart the member.
      - {alertname: KvorumLogDamaged, eval_time: 11m}
      - {alertname: KvorumBackupStale, eval_time: 10m}
      - alertname: KvorumBackupStale
        eval_time: 20m
        exp_alerts:
          - exp_labels: {job: raft-kv-store, severity: critical}
            exp_annotations:
              summary: The latest restore point in the backup is 10m 0s old.
              action: kvorum doctor names the cause. The backup resumes automatically once its location is available.

  - name: a backup that one member finds broken
    interval: 10s
    input_series:
      - {series: 'kvorum_backup_broken{job="raft-kv-store", instance="a"}', values: 0x11 1x12}
      - {series: 'kvorum_backup_broken{job="raft-kv-store", instance="b"}', values: 0x24}
    alert_rule_test:
      - {alertname: KvorumBackupBroken, eval_time: 1m}
      - alertname: KvorumBackupBroken
        eval_time: 2m
        exp_alerts:
          - exp_labels: {job: raft-kv-store, severity: critical}
            exp_annotations:
              summary: The backup may not restore the newest writes.
              action: kvorum doctor names the cause. If the backup is corrupt, request a new full backup with kvorum backup base.

  - name: one member cannot reach the backup, and later the backup breaks
    interval: 1m
    input_series:
      - {series: 'kvorum_backup_failing{job="raft-kv-store", instance="a"}', values: 1x30}
      - {series: 'kvorum_backup_broken{job="raft-kv-store", instance="b"}', values: 0x20 1x10}
    alert_rule_test:
      - {alertname: KvorumBackupFailing, eval_time: 10m}
      - alertname: KvorumBackupFailing
        eval_time: 16m
        exp_alerts:
          - exp_labels: {job: raft-kv-store, instance: a, severity: warning}
            exp_annotations:
              summary: a cannot read or write the backup, so it cannot take over the backup from another member.
              action: kvorum doctor names the cause.
      - {alertname: KvorumBackupFailing, eval_time: 25m}

  - name: a backup whose verification is eight days old after 10 minutes
    interval: 1m
    input_series:
      - {series: 'kvorum_backup_verified_timestamp_seconds{job="raft-kv-store", instance="a"}', values: -690600x80}
    alert_rule_test:
      - {alertname: KvorumBackupUnverified, eval_time: 65m}
      - alertname: KvorumBackupUnverified
        eval_time: 75m
        exp_alerts:
          - exp_labels: {job: raft-kv-store, severity: warning}
            exp_annotations:
              summary: The backup has not been verified for more than a week, or never.
              action: Run kvorum backup verify, and schedule it.

  - name: a standby that lags for a moment, then by 10 s, then for long
    interval: 10s
    input_series:
      - {series: 'kvorum_standby_lag_seconds{job="raft-kv-store", instance="a"}', values: 30x2 10x14 45x12}
      - {series: 'kvorum_standby_lag_seconds{job="raft-kv-store", instance="b"}', values: 0x17 44x12}
    alert_rule_test:
      - {alertname: KvorumStandbyLag, eval_time: 20s}
      - {alertname: KvorumStandbyLag, eval_time: 170s}
      - alertname: KvorumStandbyLag
        eval_time: 5m
        exp_alerts:
          - exp_labels: {job: raft-kv-store, severity: warning}
            exp_annotations:
              summary: The standby is 45s behind; a failover would lose the writes that are not yet replicated.
              action: kvorum doctor names the cause.

  - name: a switchover, and later one that does not end
    interval: 10s
    input_series:
      - {series: 'kvorum_site_role{job="raft-kv-store", instance="a", role="sealed"}', values: 0 1 0x9 1x12}
      - {series: 'kvorum_site_role{job="raft-kv-store", instance="a", role="standby"}', values: 0 0 1x9 0x12}
    alert_rule_test:
      - {alertname: KvorumSiteSealed, eval_time: 10s}
      - {alertname: KvorumSiteSealed, eval_time: 100s}
      - alertname: KvorumSiteSealed
        eval_time: 3m
        exp_alerts:
          - exp_labels: {job: raft-kv-store, severity: critical}
            exp_annotations:
              summary: This site refuses writes because a switchover has not finished.
              action: Repair the other site or the link. If that site is permanently lost, run kvorum promote --force here.

  - name: a primary that is fenced
    interval: 10s
    input_series:
      - {series: 'kvorum_site_role{job="raft-kv-store", instance="a", role="writer"}', values: 1x8 0x6}
      - {series: 'kvorum_site_role{job="raft-kv-store", instance="a", role="fenced"}', values: 0x8 1x6}
    alert_rule_test:
      - {alertname: KvorumSiteFenced, eval_time: 1m}
      - alertname: KvorumSiteFenced
        eval_time: 2m
        exp_alerts:
          - exp_labels: {job: raft-kv-store, severity: critical}
            exp_annotations:
              summary: This site is fenced after a failover. The new primary may lack some of its writes.
              action: Point the clients to the new primary, export the missing writes with kvorum standby changes, and run kvorum standby rejoin.

  - name: a failover that ends in split brain
    interval: 10s
    input_series:
      - {series: 'kvorum_site_others{job="raft-kv-store", instance="a", relation="replaced"}', values: 1x15}
      - {series: 'kvorum_site_others{job="raft-kv-store", instance="a", relation="rival"}', values: 0x8 1x6}
    alert_rule_test:
      - {alertname: KvorumRivalSite, eval_time: 1m}
      - alertname: KvorumRivalSite
        eval_time: 2m
        exp_alerts:
          - exp_labels: {job: raft-kv-store, severity: critical}
            exp_annotations:
              summary: This site and another site both accept writes (split brain).
              action: Point all clients to one of the sites, and run kvorum standby yield at the other.

  - name: a standby that stops responding
    interval: 10s
    input_series:
      - {series: 'kvorum_standby_silence_seconds{job="raft-kv-store", instance="a"}', values: 0+10x12}
      - {series: 'kvorum_condition{job="raft-kv-store", instance="a", condition="standby-unavailable"}', values: 0x2 1x9}
    alert_rule_test:
      - {alertname: KvorumStandbyUnavailable, eval_time: 80s}
      - alertname: KvorumStandbyUnavailable
        eval_time: 2m
        exp_alerts:
          - exp_labels: {job: raft-kv-store, severity: warning}
            exp_annotations:
              summary: A standby is missing or cannot take over; the last contact was 2m 0s ago.
              action: kvorum doctor names the standby and the cause.

  - name: a former primary that confirms a switchover, and later one that does not
    interval: 10s
    input_series:
      - {series: 'kvorum_site_others{job="raft-kv-store", instance="a", relation="replaced"}', values: 0 1 0x9 1x12}
    alert_rule_test:
      - {alertname: KvorumOldSiteUnfenced, eval_time: 10s}
      - {alertname: KvorumOldSiteUnfenced, eval_time: 100s}
      - alertname: KvorumOldSiteUnfenced
        eval_time: 3m
        exp_alerts:
          - exp_labels: {job: raft-kv-store, severity: warning}
            exp_annotations:
              summary: The former primary is not fenced, and may still accept writes.
              action: Keep clients away from the former primary. If it is permanently lost, run kvorum standby forget.
