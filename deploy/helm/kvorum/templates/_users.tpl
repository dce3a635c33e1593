{{/* The file for `kvorum auth apply`. A string or a list of strings in JSON is valid TOML. */}}
{{- define "kvorum.usersFile" -}}
{{- $passwords := 0 -}}
[users.root]
password-env = "ROOT_PASSWORD"
{{- range $user, $account := .Values.auth.users }}
[users.{{ toJson $user }}]
roles = {{ $account.roles | default list | toJson }}
{{- if $account.passwordSecret }}
password-env = "PASSWORD_{{ $passwords }}"
{{- $passwords = add1 $passwords }}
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
{{- end }}

{{- define "kvorum.usersContainer" -}}
{{- /* Numbered as in the file. */ -}}
{{- $passwords := list -}}
{{- range .Values.auth.users -}}
{{- with .passwordSecret -}}
{{- $variable := printf "PASSWORD_%d" (len $passwords) -}}
{{- $passwords = append $passwords (dict "name" $variable "valueFrom" (dict "secretKeyRef" .)) -}}
{{- end -}}
{{- end -}}
{{- $args := list "auth" "apply" "/users/users.toml" "--wait" (include "kvorum.wait" .) -}}
{{- $args = include "kvorum.writerFlags" . | fromJsonArray | concat $args -}}
{{- $mounts := list (dict "name" "users" "mountPath" "/users" "readOnly" true) -}}
{{ include "kvorum.jobContainer" (dict "root" . "name" "users" "args" $args "env" $passwords "mounts" $mounts) }}
{{- end }}

{{- define "kvorum.usersVolume" -}}
{{- if .Values.auth.enabled }}
- name: users
  configMap: {name: {{ include "kvorum.fullname" . }}-users}
{{- end }}
{{- end }}
