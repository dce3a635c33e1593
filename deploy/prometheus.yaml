# Prometheus for the members of statefulset.yaml: `kubectl port-forward svc/prometheus 9090:9090`. It keeps its data as
# long as its pod lives; give it a volume to keep more.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: prometheus
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: prometheus
rules:
  - apiGroups: [""]
    resources: [pods]
    verbs: [get, list, watch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: prometheus
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: prometheus
subjects:
  - kind: ServiceAccount
    name: prometheus
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: prometheus-config
data:
  prometheus.yml: |
    global:
      scrape_interval: 15s
      evaluation_interval: 15s
    rule_files:
      - /etc/prometheus/alerts.yaml
    scrape_configs:
      - job_name: raft-kv-store
        kubernetes_sd_configs:
          - role: pod
            namespaces:
              own_namespace: true
            selectors:
              - role: pod
                label: app=raft-kv-store
        relabel_configs:
          - source_labels: [__meta_kubernetes_pod_container_port_name]
            regex: metrics
            action: keep
          - source_labels: [__meta_kubernetes_pod_name]
            target_label: instance
          - source_labels: [__meta_kubernetes_pod_node_name]
            target_label: node
  # The same as alerts.yaml.
  alerts.yaml: |
    groups:
      - name: kvorum
        rules:
          - alert: KvorumQuorumLost
            # A member that has lost its disk is up again while it waits for the recovery.
            # The earlier number of voters counts only if no member reports one, because the cluster may have shrunk.
            expr: |
              (sum by (job) (up{job=~".+"} unless on (job, instance) etcd_server_has_leader{job=~".+"} == 0)
                  or 0 * max by (job) (last_over_time(kvorum_voters{job=~".+"}[1d])))
                <= (max by (job) (kvorum_voters{job=~".+"}) or max by (job) (last_over_time(kvorum_voters{job=~".+"}[1d]))) / 2
            for: 30s
            labels:
              severity: critical
            annotations:
              summary: Half or more of the members are down or have no leader (quorum loss); writes and linearizable reads fail.
              action: Start the members that are down. If most of them have lost their disks, run kvorum recover on the machine of one.

          - alert: KvorumNoLeader
            # A member that waits in discovery exports only etcd_server_has_leader.
            expr: |
              (etcd_server_has_leader{job=~".+"} == 0 and on (job) last_over_time(kvorum_voters{job=~".+"}[1d]))
                or etcd_server_has_leader{job="raft-kv-store"} == 0
            for: 30s
            labels:
              severity: critical
            annotations:
              summary: "{{ $labels.instance }} has no leader; it serves only serializable reads."
              action: If the other members have a leader, check this member's network. Otherwise check that a majority is running.

          - alert: KvorumMemberDown
            # A cluster that has never started exports no metric, so only the name of its job can identify it.
            expr: |
              (up{job=~".+"} == 0 and on (job) last_over_time(kvorum_voters{job=~".+"}[1d]))
                or up{job="raft-kv-store"} == 0
            for: 2m
            labels:
              severity: warning
            annotations:
              summary: "{{ $labels.instance }} does not respond."
              action: Restart the member. If it does not become ready, kvorum doctor names the cause and the next step.

          - alert: KvorumPeerUnreachable
            expr: kvorum_peer_active{job=~".+"} == 0
            for: 2m
            labels:
              severity: warning
            annotations:
              summary: "The leader {{ $labels.instance }} receives no responses from member {{ $labels.To }}."
              action: Look up the member ID with kvorum member list, and check the network between the two members.

          - alert: KvorumFrequentElections
            expr: max by (job) (increase(raft_leader_elections_total{job=~".+"}[15m])) > 3 and on (job) kvorum_voters{job=~".+"}
            labels:
              severity: warning
            annotations:
              summary: The leader changed more than three times in 15 minutes.
              action: Check for slow disks (fsync latency), CPU starvation and packet loss, or raise the election timeout.

          - alert: KvorumApplyLag
            expr: |
              max by (job) (etcd_server_proposals_committed_total{job=~".+"})
                - on (job) group_right () etcd_server_proposals_applied_total{job=~".+"} > 10000
                and on (job) kvorum_voters{job=~".+"}
            for: 5m
            labels:
              severity: warning
            annotations:
              summary: "{{ $labels.instance }} is {{ $value }} entries behind the commit index."
              action: Compare its CPU and disk load with that of the other members.

          - alert: KvorumProposalsFailing
            expr: rate(etcd_server_proposals_failed_total{job=~".+"}[5m]) > 0.1 and on (job) kvorum_voters{job=~".+"}
            for: 5m
            labels:
              severity: warning
            annotations:
              summary: "Writes sent to {{ $labels.instance }} fail."
              action: Read the errors that the clients receive. Usually the member has no leader, or the clients' timeouts are too short.

          - alert: KvorumDiskFull
            expr: kvorum_space_exhausted{job=~".+"} == 1
            labels:
              severity: critical
            annotations:
              summary: "{{ $labels.instance }} has a full disk; writes that need space are refused."
              action: Free or add disk space. Writes resume automatically.

          - alert: KvorumMemberRefusing
            expr: kvorum_refusing{job=~".+", state=~"files-lost|other-history|majority-full|quota|alarm|audit-failing|standby-stopped"} == 1
            for: 30s
            labels:
              severity: critical
            annotations:
              summary: "{{ $labels.instance }} refuses requests ({{ $labels.state }})."
              action: kvorum doctor names the cause and the next step.

          - alert: KvorumMemberNotReady
            expr: kvorum_refusing{job=~".+", state=~"cut-off|catching-up"} == 1
            for: 5m
            labels:
              severity: warning
            annotations:
              summary: "{{ $labels.instance }} is not ready for requests ({{ $labels.state }})."
              action: kvorum doctor names the cause and the next step.

          - alert: KvorumMemberCondition
            expr: kvorum_condition{job=~".+", alert="KvorumMemberCondition"} == 1
            for: 5m
            labels:
              severity: "{{ $labels.severity }}"
            annotations:
              summary: "{{ $labels.instance }} is degraded ({{ $labels.condition }})."
              action: kvorum doctor names the cause and the next step.

          - alert: KvorumSpaceLow
            expr: kvorum_condition{job=~".+", alert="KvorumSpaceLow"} == 1
            labels:
              severity: warning
            annotations:
              summary: "The store of {{ $labels.instance }} is close to a quota."
              action: kvorum doctor names the prefix that fills it, and the cure.

          - alert: KvorumPrefixRefused
            expr: kvorum_condition{job=~".+", alert="KvorumPrefixRefused"} == 1
            labels:
              severity: critical
            annotations:
              summary: "{{ $labels.instance }} has refused puts because of the soft quota."
              action: kvorum doctor names the prefix that fills the store, and the cure.

          - alert: KvorumDiskLow
            expr: kvorum_disk_low{job=~".+"} == 1
            for: 5m
            labels:
              severity: warning
            annotations:
              summary: "A disk of {{ $labels.instance }} has few free {{ $labels.of }}."
              action: Delete keys and compact, or enlarge the disk. kvorum doctor names the directory.

          - alert: KvorumStoreDamaged
            expr: kvorum_store_damaged{job=~".+"} == 1
            labels:
              severity: critical
            annotations:
              summary: "The store of {{ $labels.instance }} is damaged; the member serves no requests."
              action: The member rebuilds its store from a healthy peer automatically. If the alert persists, kvorum status shows the cause.

          - alert: KvorumStoreRebuilt
            expr: |
              kvorum_store_rebuilds_total{job=~".+"} > 0
                unless kvorum_store_rebuilds_total{job=~".+"} == kvorum_store_rebuilds_total{job=~".+"} offset 1h
            labels:
              severity: warning
            annotations:
              summary: "{{ $labels.instance }} has replaced a damaged store within the last hour."
              action: Check its disk and memory, then delete the damaged files that its log names.

          - alert: KvorumLogDamaged
            expr: kvorum_log_damaged{job=~".+"} == 1
            for: 5m
            labels:
              severity: critical
            annotations:
              summary: "The log of {{ $labels.instance }} is damaged; a restart of the member may fail."
              action: The member replaces the file once no peer and no backup needs it. If the alert persists, save a snapshot, and restart the member.

          - alert: KvorumBackupBroken
            expr: max by (job) (kvorum_backup_broken{job=~".+"}) == 1
            labels:
              severity: critical
            annotations:
              summary: The backup may not restore the newest writes.
              action: kvorum doctor names the cause. If the backup is corrupt, request a new full backup with kvorum backup base.

          - alert: KvorumBackupFailing
            expr: kvorum_backup_failing{job=~".+"} == 1 unless on (job) kvorum_backup_broken{job=~".+"} == 1
            for: 15m
            labels:
              severity: warning
            annotations:
              summary: "{{ $labels.instance }} cannot read or write the backup, so it cannot take over the backup from another member."
              action: kvorum doctor names the cause.

          - alert: KvorumBackupStale
            expr: min by (job) (kvorum_backup_age_seconds{job=~".+"}) > 60
            for: 5m
            labels:
              severity: critical
            annotations:
              summary: "The latest restore point in the backup is {{ $value | humanizeDuration }} old."
              action: kvorum doctor names the cause. The backup resumes automatically once its location is available.

          - alert: KvorumBackupUnverified
            expr: time() - max by (job) (kvorum_backup_verified_timestamp_seconds{job=~".+"}) > 8 * 86400
            for: 1h
            labels:
              severity: warning
            annotations:
              summary: The backup has not been verified for more than a week, or never.
              action: Run kvorum backup verify, and schedule it.

          - alert: KvorumStandbyLag
            expr: max by (job) (kvorum_standby_lag_seconds{job=~".+"}) > 10
            for: 1m
            labels:
              severity: warning
            annotations:
              summary: "The standby is {{ $value | humanizeDuration }} behind; a failover would lose the writes that are not yet replicated."
              action: kvorum doctor names the cause.

          - alert: KvorumStandbyUnavailable
            expr: max by (job) (kvorum_standby_silence_seconds{job=~".+"} and on (job, instance) kvorum_condition{job=~".+", condition="standby-unavailable"} == 1)
            for: 1m
            labels:
              severity: warning
            annotations:
              summary: "A standby is missing or cannot take over; the last contact was {{ $value | humanizeDuration }} ago."
              action: kvorum doctor names the standby and the cause.

          - alert: KvorumSiteSealed
            expr: max by (job) (kvorum_site_role{job=~".+", role="sealed"}) == 1
            for: 1m
            labels:
              severity: critical
            annotations:
              summary: This site refuses writes because a switchover has not finished.
              action: Repair the other site or the link. If that site is permanently lost, run kvorum promote --force here.

          - alert: KvorumSiteFenced
            expr: max by (job) (kvorum_site_role{job=~".+", role="fenced"}) == 1
            labels:
              severity: critical
            annotations:
              summary: This site is fenced after a failover. The new primary may lack some of its writes.
              action: Point the clients to the new primary, export the missing writes with kvorum standby changes, and run kvorum standby rejoin.

          - alert: KvorumRivalSite
            expr: max by (job) (kvorum_site_others{job=~".+", relation="rival"}) > 0
            labels:
              severity: critical
            annotations:
              summary: This site and another site both accept writes (split brain).
              action: Point all clients to one of the sites, and run kvorum standby yield at the other.

          - alert: KvorumOldSiteUnfenced
            expr: max by (job) (kvorum_site_others{job=~".+", relation="replaced"}) > 0
            for: 1m
            labels:
              severity: warning
            annotations:
              summary: The former primary is not fenced, and may still accept writes.
              action: Keep clients away from the former primary. If it is permanently lost, run kvorum standby forget.

          - alert: KvorumMemberCannotCatchUp
            expr: increase(kvorum_catch_up_failures_total{job=~".+"}[30m]) > 0
            labels:
              severity: warning
            annotations:
              summary: "The leader {{ $labels.instance }} could not retain the log entries that a member needs after its snapshot."
              action: kvorum status names the member and the cause.

          - alert: KvorumMemberShedding
            expr: rate(kvorum_requests_shed_total{job=~".+"}[5m]) > 0
            for: 10m
            labels:
              severity: warning
            annotations:
              summary: "{{ $labels.instance }} is far behind and refuses requests."
              action: Compare its disk, CPU and network load with that of the other members.

          - alert: KvorumSlowDisk
            expr: |
              histogram_quantile(0.99, sum by (job, instance, le) (
                rate(etcd_disk_wal_fsync_duration_seconds_bucket{job=~".+"}[5m]))) > 0.1
                and on (job) kvorum_voters{job=~".+"}
            for: 10m
            labels:
              severity: warning
            annotations:
              summary: "The p99 fsync latency of {{ $labels.instance }} is {{ $value | humanizeDuration }}."
              action: Move the data to a faster disk, or away from noisy neighbours.

          - alert: KvorumSlowWrites
            expr: |
              histogram_quantile(0.99, sum by (job, instance, le) (
                rate(grpc_server_handling_seconds_bucket{
                  job=~".+", grpc_method=~"Put|DeleteRange|Txn|Delete|Set|Del"}[5m]))) > 0.5
                and on (job) kvorum_voters{job=~".+"}
            for: 10m
            labels:
              severity: warning
            annotations:
              summary: "The p99 write latency of {{ $labels.instance }} is {{ $value | humanizeDuration }}."
              action: Check the fsync latency and the leader's CPU load.

          - alert: KvorumFileDescriptors
            expr: |
              process_open_fds{job=~".+"} / process_max_fds{job=~".+"} > 0.8
                and on (job) kvorum_voters{job=~".+"}
            for: 5m
            labels:
              severity: warning
            annotations:
              summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its file descriptors."
              action: Raise the limit of open files, or lower connections-max.

          - alert: KvorumTokenExpires
            expr: kvorum_condition{job=~".+", alert="KvorumTokenExpires"} == 1
            for: 5m
            labels:
              severity: warning
            annotations:
              summary: "{{ $labels.instance }} reports an API token that is about to expire, or has expired."
              action: kvorum token list shows which. Give its application a new token, and revoke the old one.

          - alert: KvorumCertificateExpiresSoon
            expr: kvorum_certificate_expiry_timestamp_seconds{job=~".+"} - time() < 14 * 86400
            labels:
              severity: warning
            annotations:
              summary: "The {{ $labels.setting }} of {{ $labels.instance }} has less than 14 days left."
              action: Renew the certificate and replace its files. The member needs no restart.

          - alert: KvorumCertificateExpiresNow
            expr: kvorum_certificate_expiry_timestamp_seconds{job=~".+"} - time() < 2 * 86400
            labels:
              severity: critical
            annotations:
              summary: "The {{ $labels.setting }} of {{ $labels.instance }} has less than 2 days left, or has expired."
              action: Renew the certificate now. After it has expired, new connections fail.
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: prometheus
  labels:
    app: prometheus
spec:
  replicas: 1
  strategy:
    type: Recreate
  selector:
    matchLabels:
      app: prometheus
  template:
    metadata:
      labels:
        app: prometheus
    spec:
      serviceAccountName: prometheus
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65534
        runAsGroup: 65534
        fsGroup: 65534
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: prometheus
          image: prom/prometheus:v3.5.0
          args:
            - --config.file=/etc/prometheus/prometheus.yml
            - --storage.tsdb.path=/prometheus
            - --storage.tsdb.retention.time=7d
            - --storage.tsdb.retention.size=8GB
          ports:
            - name: http
              containerPort: 9090
          livenessProbe:
            httpGet:
              path: /-/healthy
              port: http
          readinessProbe:
            httpGet:
              path: /-/ready
              port: http
          resources:
            requests:
              cpu: 100m
              memory: 256Mi
            limits:
              memory: 1Gi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - name: config
              mountPath: /etc/prometheus
            - name: storage
              mountPath: /prometheus
      volumes:
        - name: config
          configMap:
            name: prometheus-config
        - name: storage
          emptyDir:
            sizeLimit: 10Gi
---
apiVersion: v1
kind: Service
metadata:
  name: prometheus
  labels:
    app: prometheus
spec:
  selector:
    app: prometheus
  ports:
    - name: http
      port: 9090
      targetPort: http
