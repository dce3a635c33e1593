{{/* The fields that all pods share. */}}
{{- define "kvorum.podSpec" -}}
automountServiceAccountToken: false
# A Service called kvorum would set KVORUM_PORT and others, which look like settings.
enableServiceLinks: false
securityContext:
  {{- toYaml .Values.podSecurityContext | nindent 2 }}
{{- $pullSecrets := .Values.image.pullSecrets }}
{{- range get (.Values.global | default dict) "imagePullSecrets" | default list }}
{{- /* Parent charts write a name, or {name: NAME}. */}}
{{- if kindIs "map" . }}{{ $pullSecrets = append $pullSecrets .name }}{{ else }}{{ $pullSecrets = append $pullSecrets . }}{{ end }}
{{- end }}
{{- with $pullSecrets }}
imagePullSecrets:
  {{- range uniq . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- range $field := list "nodeSelector" "tolerations" "priorityClassName" }}
{{- with get $.Values $field }}
{{ toYaml (dict $field .) }}
{{- end }}
{{- end }}
{{- end }}

{{- define "kvorum.container" -}}
image: {{ include "kvorum.image" . | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
command: [/usr/local/bin/kvorum]
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  {{- toYaml .Values.securityContext | nindent 2 }}
{{- end }}

{{/* Variables with which client commands pass the TLS of the client port. */}}
{{- define "kvorum.clientTlsEnv" -}}
{{- if include "kvorum.clientSecret" . }}
- {name: KVORUM_CACERT, value: /tls/client/ca.crt}
{{- if .Values.tls.client.requireCertificate }}
- {name: KVORUM_CERT, value: /tls/client/tls.crt}
- {name: KVORUM_KEY, value: /tls/client/tls.key}
{{- end }}
{{- end }}
{{- end }}

{{/*
A pod that is no member, up to its containers. Takes root, and optionally a component other than "job", more
annotations, and a serviceAccountName.
*/}}
{{- define "kvorum.jobPod" -}}
{{- $root := .root -}}
metadata:
  labels:
    {{- include "kvorum.podLabels" (list $root (.component | default "job")) | nindent 4 }}
  {{- with merge dict (.annotations | default dict) $root.Values.jobs.podAnnotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  {{- include "kvorum.podSpec" $root | nindent 2 }}
  {{- with .serviceAccountName | default $root.Values.serviceAccountName }}
  serviceAccountName: {{ quote . }}
  {{- end }}
{{- end }}

{{/*
The members by name, because the Service leads only to those that are ready. Takes root, and optionally the number of
members.
*/}}
{{- define "kvorum.endpoints" -}}
{{- $root := .root -}}
{{- range $ordinal := until (.members | default (include "kvorum.size" $root) | int) -}}
{{- if $ordinal }},{{ end -}}
{{ include "kvorum.scheme" $root }}://{{ include "kvorum.fullname" $root }}-{{ $ordinal }}.{{ include "kvorum.domain" $root }}:2379
{{- end -}}
{{- end }}

{{/*
A container that runs a client command. Takes root, name and args, and optionally more env and mounts, and the number
of members to call.
*/}}
{{- define "kvorum.jobContainer" -}}
{{- $root := .root -}}
{{- $name := include "kvorum.fullname" $root -}}
{{- $mounts := .mounts | default list -}}
{{- if include "kvorum.clientSecret" $root -}}
{{- $mounts = append $mounts (dict "name" "client-tls" "mountPath" "/tls/client" "readOnly" true) -}}
{{- end -}}
- name: {{ .name }}
  {{- include "kvorum.container" $root | nindent 2 }}
  args: {{ toJson .args }}
  env:
    - name: KVORUM_ENDPOINTS
      value: {{ include "kvorum.endpoints" . }}
    {{- include "kvorum.clientTlsEnv" $root | indent 4 }}
    {{- if $root.Values.auth.enabled }}
    - name: ROOT_PASSWORD
      valueFrom:
        secretKeyRef: {{ $root.Values.auth.rootPasswordSecret | default (dict "name" (printf "%s-root" $name) "key" "password") | toJson }}
    - name: KVORUM_USER
      value: root:$(ROOT_PASSWORD)
    {{- end }}
    {{- range .env }}
    - {{ toJson . }}
    {{- end }}
  resources:
    {{- toYaml $root.Values.jobs.resources | nindent 4 }}
  volumeMounts: {{ toJson $mounts }}
{{- end }}

{{/* How long a change of size or users may wait for the cluster. Offline, no Helm waits for it. */}}
{{- define "kvorum.wait" -}}
{{ if include "kvorum.offline" . }}1h{{ else }}{{ .Values.jobs.wait }}{{ end }}
{{- end }}

{{- define "kvorum.resizeContainer" -}}
{{- $args := list "cluster" "resize" (include "kvorum.size" .) "--wait" (include "kvorum.wait" .) -}}
{{ include "kvorum.jobContainer" (dict "root" . "name" "resize" "args" $args) }}
{{- end }}

{{/* A Deployment needs a process that stays, and the image has no `sleep`. This one knows no member and no password. */}}
{{- define "kvorum.idleContainer" -}}
- name: idle
  {{- include "kvorum.container" . | nindent 2 }}
  args: [ui, --listen=127.0.0.1:3000, --read-only]
  resources:
    {{- toYaml .Values.jobs.resources | nindent 4 }}
{{- end }}

{{- define "kvorum.clientTlsVolume" -}}
{{- with include "kvorum.clientSecret" . }}
- name: client-tls
  secret: {secretName: {{ quote . }}, defaultMode: 288} # 0440
{{- end }}
{{- end }}
