# Number of members, 1 to 9. Three tolerate the loss of one, five the loss of two; an even size tolerates no more than
# the odd size below it. Change it with `helm upgrade`: `kubectl scale` stops members without removing them first.
replicas: 3
# The number of members, and the number of pods, which may not be lower. Default: replicas. Tools that run
# `helm template`, such as Argo CD, must lower them in two syncs: see docs/migration/helm.md.
clusterSize: null
podCount: null

image:
  # Default: global.imageRegistry, unless the repository names a registry.
  registry: ""
  repository: kvorum
  # Default: the chart's appVersion.
  tag: ""
  # sha256:…; takes precedence over the tag.
  digest: ""
  pullPolicy: IfNotPresent
  # Names of Secrets. global.imagePullSecrets are added.
  pullSecrets: []

# Set both names at the installation only: members with other names have other volumes.
# Replaces "kvorum" in names, and in the label app.kubernetes.io/name.
nameOverride: ""
# Name of the StatefulSet and the Service. Default: RELEASE-kvorum, or RELEASE if that contains "kvorum".
fullnameOverride: ""
clusterDomain: cluster.local
# For all objects and pods.
commonLabels: {}

# Kubernetes lets no upgrade change the claims of a StatefulSet. To enlarge volumes, edit the claims themselves.
storage:
  # false: an emptyDir. A member then copies the data from the others whenever its pod is replaced.
  persistent: true
  # The claims are called NAME-POD. An installation with another name leaves the claims of an earlier one alone.
  name: store
  size: 10Gi
  # Default: the cluster's default class. Each write waits for fsync, so choose one with low latency.
  className: ""
  # Retain or Delete: what happens to the claims after shrinking, and after `helm uninstall`.
  # `helm template` always retains them after shrinking.
  whenScaled: Retain
  whenDeleted: Retain

# Continuous backup, from which any moment can be restored.
backup:
  # s3://BUCKET/PREFIX, or the name of a directory in the volume. Empty: no backup. Each cluster needs its own, and a
  # restored cluster a new one.
  to: ""
  keep: 7d
  # {name: SECRET, key: KEY}: encrypts the backup. Keep a copy outside the cluster. Make one with `openssl rand -base64 32`.
  keySecret: {}
  # For a directory: any source of a pod's volume that all members can mount at once.
  volume: {}
  # A CronJob that restores the newest moment, checks it, and fails if it is stale or another cluster's.
  # It also gets extraEnv, and the Secrets and ConfigMaps of extraVolumes.
  verify:
    # Empty: no CronJob.
    schedule: "17 3 * * *"
    # Any source of a pod's volume with space for the store. Default: an emptyDir.
    scratch: {}
    # Default: those of a member.
    resources: {}
  s3:
    # A Secret with the variables AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION and perhaps AWS_ENDPOINT_URL.
    existingSecret: ""
    # An existing ServiceAccount that has a role, instead of keys.
    serviceAccountName: ""
    # Added to `egress` of the network policy. A role from the node or its agent also needs their port 80.
    egress:
      - ports: [{port: 443}]

# Start a new cluster from a backup. It is read with backup.keySecret, backup.volume and backup.s3.
initialBackup:
  # What backup.to was.
  from: ""
  # A revision, or a time such as "2026-03-01T14:05:30Z". Default: the newest moment.
  at: ""

# Start a new cluster from a snapshot of kvorum or etcd, or from the data directory of a stopped member.
initialSnapshot:
  # Path in the volume. Empty: start without data.
  path: ""
  # Any source of a pod's volume, such as {persistentVolumeClaim: {claimName: backups}}. All members mount it, so with
  # a ReadWriteOnce claim install one replica, and clear `path` when you add the others.
  volume: {}
  # The cluster goes on from a higher revision, without the history, so that watchers start over. 0 derives that
  # revision from the clock; another number is added to the snapshot's revision.
  revisionBump: 0
  # Keep the revision and the history instead. For a migration, in which the old cluster takes no later writes.
  keepRevisions: false

# The other site of a pair in two regions. A new release with these values becomes its standby. Only then give them to
# the first release too, so that `kvorum promote` can switch. A switch changes no value. See docs/migration/helm.md.
standby:
  # Client URLs of the other site, such as [https://kvorum.west.example:2379].
  of: []
  # A user with the role kvorum:fence, and {name: SECRET, key: KEY} with its password.
  user: ""
  passwordSecret: {}
  # A Secret with the ca.crt that verifies the other site.
  caSecret: ""
  # A Secret with tls.crt and tls.key, if the other site demands a client certificate.
  certSecret: ""
  # Added to `egress` of the network policy.
  egress:
    - ports: [{port: 2379}]

# A Secret has tls.crt, tls.key and ca.crt. Its certificate must be valid for servers and clients, and for the name
# *.FULLNAME-headless.NAMESPACE.svc.CLUSTERDOMAIN, so that it fits any number of members. Renewals need no restart.
tls:
  # Always on. Without existingSecret and issuerRef, Helm generates a certificate for ten years.
  peer:
    existingSecret: ""
    # An issuer of cert-manager that fills in ca.crt, such as {kind: ClusterIssuer, name: internal}.
    issuerRef: {}
  # On with existingSecret or issuerRef.
  client:
    existingSecret: ""
    issuerRef: {}
    # Further names for the certificate from cert-manager. It has those of the Service and the members.
    extraDnsNames: []
    # Clients need a certificate that ca.crt verifies. Its common name is their user.
    requireCertificate: false

# Applied after each installation and upgrade. Nothing is deleted, and `enabled: false` does not turn it off again.
auth:
  enabled: false
  # {name: SECRET, key: KEY}. Default: generated, in the key `password` of the Secret FULLNAME-root.
  rootPasswordSecret: {}
  # app: {passwordSecret: {name: app, key: password}, roles: [app]}
  # A user without passwordSecret logs in with a certificate.
  users: {}
  # app: {permissions: [{access: readwrite, prefix: app/}, {access: read, key: motd}]}
  roles: {}

# Ordinals of members that lead whenever they can, and of members that lead only if no other can.
leaders:
  preferred: []
  lastResort: []

# Further flags of `kvorum serve`, without the dashes, such as {history: 24h}. The chart checks their names and
# the form of their values. For a setting that only a newer image knows, put its variable into extraEnv.
settings:
  log-format: json
  # A stopping member serves until the Service has taken it off its list.
  stop-delay: 5s
# history and key-bytes-max, if set above, are also applied to a running cluster. A shorter history discards
# revisions, and needs true here.
allowShorterHistory: false
# From this size of the store on, such as 3Gi, the cluster refuses the prefix that filled it, and serves the others. Use at
# most a third of storage.size. "0" turns it off, and "" leaves the cluster's setting alone.
softQuota: ""

service:
  type: ClusterIP
  port: 2379
  annotations: {}
  # The networks that a LoadBalancer admits. Default: all. networkPolicy.clients must admit them too.
  loadBalancerSourceRanges: []
  # URLs at which other sites and their clients reach this one. Members advertise them beside their own.
  externalUrls: []

# The console, at HOST/console/. The Ingress leads to the whole HTTP API, so it needs auth. Add the controller to
# networkPolicy.clients. With tls.client, the controller needs its own annotation for a backend with TLS.
ingress:
  enabled: false
  host: ""
  className: ""
  annotations: {}
  # A Secret with the certificate for the host.
  tlsSecret: ""

# Allows an Ingress, a NodePort, or a LoadBalancer for all networks, although the members ask for no login.
allowAnonymousAccess: false

# Only members reach the peer port, and members reach only each other, DNS, the backup and the other site.
networkPolicy:
  enabled: true
  # Sources, as in `from` of a NetworkPolicy. An empty list admits all. Default: the pods of this namespace.
  clients:
    - podSelector: {}
  # Default: the pods of all namespaces.
  metrics:
    - namespaceSelector: {}

disruptionBudget:
  enabled: true

# Members always serve /metrics on port 2381, without TLS or login.
metrics:
  # For the Prometheus operator.
  podMonitor:
    enabled: false
    interval: 15s
    labels: {}
  # A PrometheusRule; needs podMonitor.
  alerts:
    enabled: false
    labels: {}
  # A ConfigMap for Grafana's sidecar.
  dashboard:
    enabled: false
    labels:
      grafana_dashboard: "1"

# Caches and buffers follow the memory limit. There is no limit of CPU time: a throttled leader misses its heartbeats.
resources:
  requests:
    cpu: 250m
    memory: 512Mi
  limits:
    memory: 1Gi

# ScheduleAnyway prefers different nodes or zones, DoNotSchedule demands an even spread, Ignore does neither.
spread:
  nodes: ScheduleAnyway
  zones: ScheduleAnyway

# For all pods.
nodeSelector: {}
tolerations: []
priorityClassName: ""
podLabels: {}
# An existing ServiceAccount. Pods that reach the backup prefer backup.s3.serviceAccountName.
serviceAccountName: ""

# For the members.
affinity: {}
podAnnotations: {}
extraEnv: []
extraVolumes: []
extraVolumeMounts: []
terminationGracePeriodSeconds: 30

# Lets Helm change the members' pods while one is not ready, although the update may stop a second one.
updateWhileUnready: false

# Where the platform assigns the IDs, as OpenShift does, set runAsUser, runAsGroup and fsGroup to null.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]

# The pods that found the cluster, change its size, and apply users and settings.
jobs:
  # Time limit of a change of size or users in Helm's hooks. Keep it below Helm's --timeout.
  wait: 4m
  podAnnotations: {}
  resources:
    requests:
      cpu: 10m
      memory: 32Mi
    limits:
      memory: 128Mi

# Tells the volumes of this installation from those of others. Default: generated, and kept as long as the claims.
# A member whose volume has another token waits and logs that token; set it here to take such volumes over.
clusterToken: ""

# Whether empty members may found a cluster. auto: once, at the installation. Tools that only run `helm template`, such
# as Argo CD, render an installation each time: with them, set false after the first sync.
newCluster: auto
