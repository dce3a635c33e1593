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
            expr: |
              (sum by (job) (up{job="raft-kv-store"}) or 0 * max by (job) (last_over_time(kvorum_voters{job="raft-kv-store"}[1d])))
                <= max by (job) (last_over_time(kvorum_voters{job="raft-kv-store"}[1d])) / 2
            for: 30s
            labels:
              severity: critical
            annotations:
              summary: Half or more of the members do not answer; writes and linearizable reads fail.
              action: Start the members again. Those that lost their disk are replaced once a majority is back.

          - alert: KvorumNoLeader
            expr: etcd_server_has_leader{job="raft-kv-store"} == 0
            for: 30s
            labels:
              severity: critical
            annotations:
              summary: "{{ $labels.instance }} knows no leader; it serves local reads only."
              action: If others have a leader, look at this member's network; otherwise at the majority.

          - alert: KvorumMemberDown
            expr: up{job="raft-kv-store"} == 0
            for: 2m
            labels:
              severity: warning
            annotations:
              summary: "{{ $labels.instance }} does not answer."
              action: Start it again; if its log says that it lost its data, use kvorum member replace.

          - alert: KvorumPeerUnreachable
            expr: kvorum_peer_active{job="raft-kv-store"} == 0
            for: 2m
            labels:
              severity: warning
            annotations:
              summary: "The leader {{ $labels.instance }} does not hear member {{ $labels.To }}."
              action: kvorum status and kvorum member list show who that is; look at the network between the two.

          - alert: KvorumFrequentElections
            expr: max by (job) (increase(raft_leader_elections_total{job="raft-kv-store"}[15m])) > 3
            labels:
              severity: warning
            annotations:
              summary: The leader changed more than three times in 15 minutes.
              action: Look for slow disks (fsync latency), starved processors and lost packets; or raise the election timeout.

          - alert: KvorumApplyLag
            expr: |
              scalar(max(etcd_server_proposals_committed_total{job="raft-kv-store"}))
                - etcd_server_proposals_applied_total{job="raft-kv-store"} > 10000
            for: 5m
            labels:
              severity: warning
            annotations:
              summary: "{{ $labels.instance }} is {{ $value }} entries behind what is committed."
              action: Compare its processor and disk with the others'.

          - alert: KvorumProposalsFailing
            expr: rate(etcd_server_proposals_failed_total{job="raft-kv-store"}[5m]) > 0.1
            for: 5m
            labels:
              severity: warning
            annotations:
              summary: "Writes sent to {{ $labels.instance }} fail."
              action: Their errors say why; most often no leader was known, or callers' deadlines are too short.

          - alert: KvorumDiskFull
            expr: kvorum_space_exhausted{job="raft-kv-store"} == 1
            labels:
              severity: critical
            annotations:
              summary: "{{ $labels.instance }} finds no space on its disk; writes that need space are refused."
              action: Free or add space; writing resumes by itself.

          - alert: KvorumMemberRefusing
            expr: kvorum_refusing{job="raft-kv-store", state=~"other-history|majority-full|quota|alarm|audit-failing|standby-stopped"} == 1
            for: 30s
            labels:
              severity: critical
            annotations:
              summary: "{{ $labels.instance }} refuses requests ({{ $labels.state }})."
              action: kvorum doctor names the cause and the next step.

          - alert: KvorumMemberNotReady
            expr: kvorum_refusing{job="raft-kv-store", state=~"cut-off|catching-up"} == 1
            for: 5m
            labels:
              severity: warning
            annotations:
              summary: "{{ $labels.instance }} is not ready for requests ({{ $labels.state }})."
              action: kvorum doctor names the cause and the next step.

          - alert: KvorumMemberCondition
            expr: kvorum_condition{job="raft-kv-store", alert="KvorumMemberCondition"} == 1
            for: 5m
            labels:
              severity: "{{ $labels.severity }}"
            annotations:
              summary: "{{ $labels.instance }} is not well ({{ $labels.condition }})."
              action: kvorum doctor names the cause and the next step.

          - alert: KvorumDiskLow
            expr: kvorum_disk_low{job="raft-kv-store"} == 1
            for: 5m
            labels:
              severity: warning
            annotations:
              summary: "A disk of {{ $labels.instance }} has few free {{ $labels.of }}."
              action: Delete keys and compact, or enlarge the disk. kvorum doctor names the directory.

          - alert: KvorumStoreDamaged
            expr: kvorum_store_damaged{job="raft-kv-store"} == 1
            labels:
              severity: critical
            annotations:
              summary: "The store of {{ $labels.instance }} is damaged; the member serves no requests."
              action: It rebuilds the store from a healthy peer by itself. If this lasts, kvorum status says why.

          - alert: KvorumStoreRebuilt
            expr: |
              kvorum_store_rebuilds_total{job="raft-kv-store"} > 0
                unless kvorum_store_rebuilds_total{job="raft-kv-store"} == kvorum_store_rebuilds_total{job="raft-kv-store"} offset 1h
            labels:
              severity: warning
            annotations:
              summary: "{{ $labels.instance }} has replaced a damaged store within the last hour."
              action: Check its disk and memory, then delete the damaged files that its log names.

          - alert: KvorumLogDamaged
            expr: kvorum_log_damaged{job="raft-kv-store"} == 1
            for: 5m
            labels:
              severity: critical
            annotations:
              summary: "The log of {{ $labels.instance }} is damaged; the member could not restart now."
              action: It replaces the file by itself once no peer and no backup needs it. Otherwise use kvorum member replace.

          - alert: KvorumBackupBroken
            expr: max by (job) (kvorum_backup_broken{job="raft-kv-store"}) == 1
            labels:
              severity: critical
            annotations:
              summary: The backup may not restore the newest writes.
              action: kvorum doctor names the cause. After damage, kvorum backup base asks for a new base.

          - alert: KvorumBackupFailing
            expr: kvorum_backup_failing{job="raft-kv-store"} == 1 unless on (job) kvorum_backup_broken{job="raft-kv-store"} == 1
            for: 15m
            labels:
              severity: warning
            annotations:
              summary: "{{ $labels.instance }} cannot read or write the backup, so it could not take over as its writer."
              action: kvorum doctor names the cause.

          - alert: KvorumBackupStale
            expr: min by (job) (kvorum_backup_age_seconds{job="raft-kv-store"}) > 60
            for: 5m
            labels:
              severity: critical
            annotations:
              summary: "The newest moment in the backup is {{ $value | humanizeDuration }} old."
              action: kvorum doctor names the cause. The backup goes on by itself once its location works.

          - alert: KvorumBackupUnverified
            expr: time() - max by (job) (kvorum_backup_verified_timestamp_seconds{job="raft-kv-store"}) > 8 * 86400
            for: 1h
            labels:
              severity: warning
            annotations:
              summary: The backup has not been verified for more than a week, or never.
              action: Run kvorum backup verify, and schedule it.

          - alert: KvorumStandbyLag
            expr: max by (job) (kvorum_standby_lag_seconds{job="raft-kv-store"}) > 10
            for: 1m
            labels:
              severity: warning
            annotations:
              summary: "The standby is {{ $value | humanizeDuration }} behind; a forced switch would lose the writes of that time."
              action: kvorum doctor names the cause.

          - alert: KvorumStandbyUnavailable
            expr: max by (job) (kvorum_standby_silence_seconds{job="raft-kv-store"} and on (job, instance) kvorum_condition{job="raft-kv-store", condition="standby-unavailable"} == 1)
            for: 1m
            labels:
              severity: warning
            annotations:
              summary: "A standby is missing or cannot take over; the last contact was {{ $value | humanizeDuration }} ago."
              action: kvorum doctor names the standby and the cause.

          - alert: KvorumSiteSealed
            expr: max by (job) (kvorum_site_role{job="raft-kv-store", role="sealed"}) == 1
            for: 1m
            labels:
              severity: critical
            annotations:
              summary: This site has stopped its writes for a switch that has not ended.
              action: Repair the other site or the link. If that site is lost for good, run kvorum promote --force here.

          - alert: KvorumSiteFenced
            expr: max by (job) (kvorum_site_role{job="raft-kv-store", role="fenced"}) == 1
            labels:
              severity: critical
            annotations:
              summary: Another site has replaced this one, and may lack some of its writes.
              action: Move the clients, export with kvorum standby changes, and run kvorum standby rejoin.

          - alert: KvorumRivalSite
            expr: max by (job) (kvorum_site_others{job="raft-kv-store", relation="rival"}) > 0
            labels:
              severity: critical
            annotations:
              summary: Another site takes writes beside this one.
              action: Move all clients to one of them, and run kvorum standby yield at the other.

          - alert: KvorumOldSiteUnfenced
            expr: max by (job) (kvorum_site_others{job="raft-kv-store", relation="replaced"}) > 0
            for: 1m
            labels:
              severity: warning
            annotations:
              summary: The former writer is not fenced, and may still take writes.
              action: Keep clients away from it. If it is gone for good, run kvorum standby forget.

          - alert: KvorumMemberCannotCatchUp
            expr: increase(kvorum_catch_up_failures_total{job="raft-kv-store"}[30m]) > 0
            labels:
              severity: warning
            annotations:
              summary: "The leader {{ $labels.instance }} could not keep the log for a member that gets a snapshot."
              action: kvorum status names the member and the cause.

          - alert: KvorumMemberShedding
            expr: rate(kvorum_requests_shed_total{job="raft-kv-store"}[5m]) > 0
            for: 10m
            labels:
              severity: warning
            annotations:
              summary: "{{ $labels.instance }} is far behind and refuses requests."
              action: Compare its disk, processor and network with the others'.

          - alert: KvorumSlowDisk
            expr: |
              histogram_quantile(0.99, sum by (job, instance, le) (
                rate(etcd_disk_wal_fsync_duration_seconds_bucket{job="raft-kv-store"}[5m]))) > 0.1
            for: 10m
            labels:
              severity: warning
            annotations:
              summary: "One fsync in a hundred takes {{ $labels.instance }} more than {{ $value | humanizeDuration }}."
              action: Move the data to a faster disk, or away from neighbours that write.

          - alert: KvorumSlowWrites
            expr: |
              histogram_quantile(0.99, sum by (job, instance, le) (
                rate(grpc_server_handling_seconds_bucket{
                  job="raft-kv-store", grpc_method=~"Put|DeleteRange|Txn|Delete|Set|Del"}[5m]))) > 0.5
            for: 10m
            labels:
              severity: warning
            annotations:
              summary: "One write in a hundred takes {{ $labels.instance }} more than {{ $value | humanizeDuration }}."
              action: Look at fsync latency and at the leader's processor.

          - alert: KvorumFileDescriptors
            expr: |
              process_open_fds{job="raft-kv-store"} / process_max_fds{job="raft-kv-store"} > 0.8
            for: 5m
            labels:
              severity: warning
            annotations:
              summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its file descriptors."
              action: Raise the limit of open files, or lower connections-max.

          - alert: KvorumCertificateExpiresSoon
            expr: kvorum_certificate_expiry_timestamp_seconds{job="raft-kv-store"} - time() < 14 * 86400
            labels:
              severity: warning
            annotations:
              summary: "The {{ $labels.setting }} of {{ $labels.instance }} has less than 14 days left."
              action: Renew the certificate and replace its files. The member needs no restart.

          - alert: KvorumCertificateExpiresNow
            expr: kvorum_certificate_expiry_timestamp_seconds{job="raft-kv-store"} - time() < 2 * 86400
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
