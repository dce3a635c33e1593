{{/* The flag's value for a location in the values. */}}
{{- define "kvorum.location" -}}
{{ if not (hasPrefix "s3://" .) }}/backup/{{ end }}{{ . }}
{{- end }}

{{/* Not empty if the members read or write a backup in S3. */}}
{{- define "kvorum.usesS3" -}}
{{ if or (hasPrefix "s3://" .Values.backup.to) (hasPrefix "s3://" .Values.initialBackup.from) }}true{{ end }}
{{- end }}

{{- define "kvorum.backupArgs" -}}
{{- with .Values.backup.to }}
- {{ printf "--backup-to=%s" (include "kvorum.location" .) | quote }}
- --backup-keep={{ $.Values.backup.keep }}
{{- end }}
{{- with .Values.initialBackup.from }}
- {{ printf "--initial-backup=%s" (include "kvorum.location" .) | quote }}
{{- with $.Values.initialBackup.at }}
- {{ printf "--initial-backup-at=%s" (ternary . (toString (int64 .)) (kindIs "string" .)) | quote }}
{{- end }}
{{- end }}
{{- end }}

{{/* Variables, so that `kubectl exec POD -- kvorum backup` has them too. */}}
{{- define "kvorum.backupEnv" -}}
{{- with .Values.backup.keySecret }}
- {name: KVORUM_BACKUP_KEY_FILE, value: {{ printf "/backup-key/%s" .key | quote }}}
{{- end }}
{{- end }}

{{- define "kvorum.backupMounts" -}}
{{- if .Values.backup.volume }}
- {name: backup, mountPath: /backup}
{{- end }}
{{- if .Values.backup.keySecret }}
- {name: backup-key, mountPath: /backup-key, readOnly: true}
{{- end }}
{{- end }}

{{- define "kvorum.backupVolumes" -}}
{{- with .Values.backup.volume }}
- name: backup
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.backup.keySecret }}
- name: backup-key
  secret: {secretName: {{ quote .name }}, defaultMode: 288} # 0440
{{- end }}
{{- end }}
