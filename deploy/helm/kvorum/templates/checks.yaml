{{/* Rules that the schema cannot state, or not with a useful message. */}}
{{- include "kvorum.checkSettings" . }}

{{- if lt (include "kvorum.podCount" . | int) (include "kvorum.size" . | int) }}
{{- fail (printf "cannot run %s members in %s pods: lower clusterSize first, and the number of pods when the members have left" (include "kvorum.size" .) (include "kvorum.podCount" .)) }}
{{- end }}

{{- if and (include "kvorum.offline" .) (eq (toString .Values.newCluster) "false") (not (or .Values.tls.peer.existingSecret .Values.tls.peer.issuerRef)) }}
{{- fail (printf "cannot keep a generated peer certificate without access to the cluster: copy the Secret %s and name the copy in tls.peer.existingSecret (a new cluster may set tls.peer.issuerRef instead), or use --dry-run=server" (include "kvorum.peerSecret" .)) }}
{{- end }}

{{- range $port, $tls := .Values.tls }}
{{- if and $tls.existingSecret $tls.issuerRef }}
{{- fail (printf "tls.%s has both existingSecret and issuerRef: set only one" $port) }}
{{- end }}
{{- end }}

{{- if and .Values.tls.client.requireCertificate (not (include "kvorum.clientSecret" .)) }}
{{- fail "tls.client.requireCertificate needs TLS for clients: set tls.client.existingSecret or tls.client.issuerRef" }}
{{- end }}

{{- if and (or .Values.auth.users .Values.auth.roles) (not .Values.auth.enabled) }}
{{- fail "auth.users and auth.roles have no effect without authentication: set auth.enabled=true" }}
{{- end }}

{{- range $name, $user := .Values.auth.users }}
{{- if not (or $user.passwordSecret $.Values.tls.client.requireCertificate) }}
{{- fail (printf "the user %s could not log in: set its passwordSecret, or tls.client.requireCertificate" $name) }}
{{- end }}
{{- end }}

{{- if and .Values.auth.enabled (not .Values.auth.rootPasswordSecret) (include "kvorum.offline" .) }}
{{- fail "cannot keep a generated password without access to the cluster: set auth.rootPasswordSecret, or use --dry-run=server" }}
{{- end }}

{{- if and .Values.metrics.alerts.enabled (not .Values.metrics.podMonitor.enabled) }}
{{- fail "metrics.alerts look at the metrics of the PodMonitor: set metrics.podMonitor.enabled=true" }}
{{- end }}

{{- range .Values.leaders.preferred }}
{{- if has (toString (int .)) (toStrings $.Values.leaders.lastResort) }}
{{- fail (printf "member %d is in both leaders.preferred and leaders.lastResort: keep one" (int .)) }}
{{- end }}
{{- end }}

{{- range list .Values.backup.to .Values.initialBackup.from }}
{{- if and . (not (hasPrefix "s3://" .)) (not $.Values.backup.volume) }}
{{- fail (printf "the backup %s is a directory: set backup.volume, or write s3://BUCKET/PREFIX" .) }}
{{- end }}
{{- end }}

{{- with .Values.initialBackup.from }}
{{- if eq (trimSuffix "/" .) (trimSuffix "/" $.Values.backup.to) }}
{{- fail "a restored cluster cannot write to the backup that it comes from: set another backup.to" }}
{{- end }}
{{- if $.Values.initialSnapshot.path }}
{{- fail "a cluster starts from initialBackup.from or from initialSnapshot.path: set only one" }}
{{- end }}
{{- end }}

{{- if and .Values.initialSnapshot.path (not .Values.initialSnapshot.volume) }}
{{- fail "initialSnapshot.path needs the volume that has the file: set initialSnapshot.volume" }}
{{- end }}

{{- if and .Values.initialSnapshot.keepRevisions (int64 .Values.initialSnapshot.revisionBump) }}
{{- fail "initialSnapshot.keepRevisions and initialSnapshot.revisionBump exclude each other: set only one" }}
{{- end }}

{{- if or .Values.initialSnapshot.path .Values.initialBackup.from }}
{{- if and (include "kvorum.resumes" .) (not .Values.clusterToken) }}
{{- fail (printf "cannot start from a snapshot or a backup: the claims %s-%s-N of an earlier installation exist (delete them, set another storage.name, or clear initialSnapshot.path and initialBackup.from to go on with their data)" .Values.storage.name (include "kvorum.fullname" .)) }}
{{- end }}
{{- end }}

{{- with .Values.standby }}
{{- if and (not .of) (or .user .caSecret .certSecret) }}
{{- fail "standby.user, caSecret and certSecret have no effect without the other site: set standby.of" }}
{{- end }}
{{- if ne (empty .user) (empty .passwordSecret) }}
{{- fail "standby.user and standby.passwordSecret need each other: set both, or neither" }}
{{- end }}
{{- if and .of $.Values.auth.enabled (not $.Values.auth.rootPasswordSecret) }}
{{- if not (lookup "v1" "Secret" $.Release.Namespace (printf "%s-root" (include "kvorum.fullname" $))) }}
{{- fail "a standby copies the users, so a generated password would not work: set auth.rootPasswordSecret to the other site's password" }}
{{- end }}
{{- end }}
{{- /* Without root's password, no Job could change the size. */}}
{{- if and .user (not $.Values.auth.enabled) }}
{{- fail "a standby copies the users, and its Jobs must log in: set auth.enabled and auth.rootPasswordSecret" }}
{{- end }}
{{- end }}

{{- if not (or .Values.auth.enabled .Values.allowAnonymousAccess) }}
{{- if and (include "kvorum.isServiceExposed" .) (not .Values.tls.client.requireCertificate) }}
{{- fail (printf "the %s has no login, so anyone who reaches it could read and delete all keys: set auth.enabled or tls.client.requireCertificate, or allowAnonymousAccess=true if that is meant" .Values.service.type) }}
{{- end }}
{{- /* A client certificate is no login here: the controller would present its own for every visitor. */}}
{{- if (.Values.ingress | default dict).enabled }}
{{- fail "the Ingress has no login, so anyone who reaches it could read and delete all keys: set auth.enabled, or allowAnonymousAccess=true if the controller asks for a login" }}
{{- end }}
{{- end }}
