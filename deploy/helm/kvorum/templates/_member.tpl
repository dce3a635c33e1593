{{/* The flags of `serve`, as a list. Takes root and token. */}}
{{- define "kvorum.memberFlags" -}}
{{- $token := .token -}}
{{- with $root := .root -}}
{{- $domain := include "kvorum.domain" . -}}
{{- $clientTls := include "kvorum.clientSecret" . -}}
- --name=$(POD_NAME)
- --data-dir=/data/kvorum
- --discover={{ $domain }}:2380
- --cluster-size=$(CLUSTER_SIZE)
- --cluster-token={{ $token }}
- --listen-client=*:2379
- --listen-peer=*:2380
- --listen-metrics=*:2381
- --peer-cert-file=/tls/peer/tls.crt
- --peer-key-file=/tls/peer/tls.key
- --peer-trusted-ca-file=/tls/peer/ca.crt
# A shared issuer also signs certificates of others.
- --peer-cert-allowed-hostname=*.{{ $domain }}
{{- if $clientTls }}
- --cert-file=/tls/client/tls.crt
- --key-file=/tls/client/tls.key
{{- if .Values.tls.client.requireCertificate }}
- --trusted-ca-file=/tls/client/ca.crt
- --client-cert-auth
{{- end }}
{{- else }}
- --allow-plaintext-clients
{{- end }}
{{- with .Values.leaders.preferred }}
- --preferred-leaders={{ include "kvorum.memberNames" (list $root .) }}
{{- end }}
{{- with .Values.leaders.lastResort }}
- --last-resort-leaders={{ include "kvorum.memberNames" (list $root .) }}
{{- end }}
{{- with .Values.initialSnapshot.path }}
- {{ printf "--initial-snapshot=/snapshot/%s" . | quote }}
{{- with int64 $root.Values.initialSnapshot.revisionBump }}
- --initial-revision-bump={{ . }}
{{- end }}
{{- if $root.Values.initialSnapshot.keepRevisions }}
- --initial-keep-revisions=true
{{- end }}
{{- end }}
{{- include "kvorum.backupArgs" . }}
{{- include "kvorum.standbyArgs" . }}
{{- include "kvorum.settingsArgs" . }}
{{- end }}
{{- end }}

{{/*
The same settings as variables, because `kubectl exec POD -- kvorum recover` cannot see the member's flags. They come
last, so that their $(REFERENCES) resolve, and leave out the names that the pod has already. Takes root and flags.
*/}}
{{- define "kvorum.flagsAsEnv" -}}
{{- $values := dict }}
{{- range fromYamlArray .flags }}
{{- $parts := trimPrefix "--" . | splitn "=" 2 }}
{{- $name := printf "KVORUM_%s" $parts._0 | replace "-" "_" | upper }}
{{- $_ := set $values $name (append (get $values $name | default list) (ternary $parts._1 "true" (contains "=" .))) }}
{{- end }}
{{- $own := print (include "kvorum.backupEnv" .root) (include "kvorum.standbyEnv" .root) | fromYamlArray }}
{{- range concat $own (.root.Values.extraEnv | default list) }}
{{- $_ := unset $values .name }}
{{- end }}
{{- range $name, $list := $values }}
- {name: {{ $name }}, value: {{ join "," $list | quote }}}
{{- end }}
{{- end }}

{{/* The pod of a member. Takes root and token. */}}
{{- define "kvorum.memberPod" -}}
{{- $token := .token -}}
{{- with $root := .root -}}
{{- $name := include "kvorum.fullname" . -}}
{{- $domain := include "kvorum.domain" . -}}
{{- $clientTls := include "kvorum.clientSecret" . -}}
{{- $flags := include "kvorum.memberFlags" (dict "root" . "token" $token) -}}
{{- $storage := .Values.storage -}}
metadata:
  labels:
    {{- include "kvorum.podLabels" (list . "member") | nindent 4 }}
  annotations:
    {{- merge (dict "kvorum/cluster-token" $token) .Values.podAnnotations | toYaml | nindent 4 }}
spec:
  {{- include "kvorum.podSpec" . | nindent 2 }}
  {{- with .Values.backup.s3.serviceAccountName | default .Values.serviceAccountName }}
  serviceAccountName: {{ quote . }}
  {{- end }}
  terminationGracePeriodSeconds: {{ int .Values.terminationGracePeriodSeconds }}
  {{- with .Values.affinity }}
  affinity:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  topologySpreadConstraints:
    {{- range $key, $rule := dict "kubernetes.io/hostname" .Values.spread.nodes "topology.kubernetes.io/zone" .Values.spread.zones }}
    {{- if ne $rule "Ignore" }}
    - maxSkew: 1
      topologyKey: {{ $key }}
      whenUnsatisfiable: {{ $rule }}
      labelSelector:
        matchLabels:
          {{- include "kvorum.memberLabels" $root | nindent 10 }}
    {{- end }}
    {{- end }}
  containers:
    - name: kvorum
      {{- include "kvorum.container" . | nindent 6 }}
      args:
        - serve
        {{- $flags | nindent 8 }}
      {{- with .Values.backup.s3.existingSecret }}
      envFrom:
        - secretRef: {name: {{ quote . }}}
      {{- end }}
      env:
        - name: POD_NAME
          valueFrom:
            fieldRef: {fieldPath: metadata.name}
        - name: CLUSTER_SIZE
          valueFrom:
            configMapKeyRef: {name: {{ $name }}-cluster, key: size}
        # For `kubectl exec POD -- kvorum status`.
        - name: KVORUM_ENDPOINTS
          value: {{ include "kvorum.scheme" . }}://$(POD_NAME).{{ $domain }}:2379
        {{- include "kvorum.clientTlsEnv" . | indent 8 }}
        {{- include "kvorum.backupEnv" . | indent 8 }}
        {{- include "kvorum.standbyEnv" . | indent 8 }}
        {{- with .Values.extraEnv }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
        {{- include "kvorum.flagsAsEnv" (dict "root" . "flags" $flags) | indent 8 }}
      ports:
        - {name: client, containerPort: 2379}
        - {name: peer, containerPort: 2380}
        - {name: metrics, containerPort: 2381}
      # A start replays at most the log since the last flush. A new standby is alive during its first copy.
      startupProbe:
        httpGet: {path: /livez, port: metrics}
        periodSeconds: 1
        timeoutSeconds: 1
        failureThreshold: 600
      # Does not depend on the quorum: restarts would not bring a majority back.
      livenessProbe:
        httpGet: {path: /livez, port: metrics}
        periodSeconds: 10
        timeoutSeconds: 5
        failureThreshold: 6
      # An election is over before the third failure.
      readinessProbe:
        httpGet: {path: /readyz, port: metrics}
        periodSeconds: 1
        timeoutSeconds: 2
        failureThreshold: 3
      resources:
        {{- toYaml .Values.resources | nindent 8 }}
      volumeMounts:
        - {name: {{ quote $storage.name }}, mountPath: /data}
        - {name: peer-tls, mountPath: /tls/peer, readOnly: true}
        {{- if $clientTls }}
        - {name: client-tls, mountPath: /tls/client, readOnly: true}
        {{- end }}
        {{- if .Values.initialSnapshot.path }}
        # Not read-only: the directory of a member is locked while it is read.
        - {name: initial-snapshot, mountPath: /snapshot}
        {{- end }}
        {{- include "kvorum.backupMounts" . | indent 8 }}
        {{- include "kvorum.standbyMounts" . | indent 8 }}
        # Snapshots in etcd's format and `backup verify` need temporary space.
        - {name: tmp, mountPath: /tmp}
        {{- with .Values.extraVolumeMounts }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  volumes:
    - name: tmp
      emptyDir: {}
    - name: peer-tls
      secret: {secretName: {{ include "kvorum.peerSecret" . | quote }}, defaultMode: 288} # 0440
    {{- include "kvorum.clientTlsVolume" . | indent 4 }}
    {{- include "kvorum.backupVolumes" . | indent 4 }}
    {{- include "kvorum.standbyVolumes" . | indent 4 }}
    {{- if .Values.initialSnapshot.path }}
    - name: initial-snapshot
      {{- toYaml .Values.initialSnapshot.volume | nindent 6 }}
    {{- end }}
    {{- if not $storage.persistent }}
    - name: {{ quote $storage.name }}
      emptyDir: {sizeLimit: {{ quote $storage.size }}}
    {{- end }}
    {{- with .Values.extraVolumes }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
{{- end }}
{{- end }}
