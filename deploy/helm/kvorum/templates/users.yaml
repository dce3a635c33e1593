{{- if .Values.auth.enabled }}
{{- $name := include "kvorum.fullname" . }}
{{- $passwords := list }}
{{- if not .Values.auth.rootPasswordSecret }}
apiVersion: v1
kind: Secret
metadata:
  {{- include "kvorum.metadata" (list . "-root") | nindent 2 }}
  annotations:
    # Volumes and backups outlive the release, and need their password.
    helm.sh/resource-policy: keep
data:
  password: {{ lookup "v1" "Secret" .Release.Namespace (printf "%s-root" $name) | dig "data" "password" (randAlphaNum 32 | b64enc) }}
---
{{- end }}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "kvorum.metadata" (list . "-users") | nindent 2 }}
data:
  {{- /* A string or a list of strings in JSON is valid TOML. */}}
  users.toml: |
    [users.root]
    password-env = "ROOT_PASSWORD"
    {{- range $user, $account := .Values.auth.users }}
    [users.{{ toJson $user }}]
    roles = {{ $account.roles | default list | toJson }}
    {{- with $account.passwordSecret }}
    {{- $variable := printf "PASSWORD_%d" (len $passwords) }}
    {{- $passwords = append $passwords (dict "name" $variable "valueFrom" (dict "secretKeyRef" .)) }}
    password-env = "{{ $variable }}"
    {{- end }}
    {{- end }}
    {{- range $role, $grants := .Values.auth.roles }}
    [roles.{{ toJson $role }}]
    permissions = [
      {{- range $grants.permissions }}
      {{- $kind := ternary "key" "prefix" (hasKey . "key") }}
      { access = {{ toJson .access }}, {{ $kind }} = {{ get . $kind | toJson }} },
      {{- end }}
    ]
    {{- end }}
---
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "kvorum.metadata" (list . "-users") | nindent 2 }}
  annotations:
    helm.sh/hook: post-install,post-upgrade,post-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  # Unlike a change of size, this may finish after Helm has given up: a slow start must not leave the cluster open.
  backoffLimit: 1000
  template:
    {{- include "kvorum.jobPod" . | nindent 4 }}
      restartPolicy: OnFailure
      containers:
        {{- $args := list "auth" "apply" "/users/users.toml" "--wait" .Values.jobs.wait }}
        {{- $mounts := list (dict "name" "users" "mountPath" "/users" "readOnly" true) }}
        {{- include "kvorum.jobContainer" (dict "root" . "name" "users" "args" $args "env" $passwords "mounts" $mounts) | nindent 8 }}
      volumes:
        - name: users
          configMap: {name: {{ $name }}-users}
        {{- include "kvorum.clientTlsVolume" . | indent 8 }}
{{- end }}
