{{- $verify := .Values.backup.verify | default dict }}
{{- if and .Values.backup.to $verify.schedule }}
# Restores the backup in a pod of its own, so that it takes neither memory nor disk from a member.
# It gets no password. With authentication and without a client certificate, it can still find that the backup is stale.
apiVersion: batch/v1
kind: CronJob
metadata:
  {{- /* The name of a CronJob has at most 52 characters. */}}
  name: {{ include "kvorum.fullname" . | trunc 45 }}-verify
  namespace: {{ quote .Release.Namespace }}
  labels:
    {{- include "kvorum.labels" (list . dict) | nindent 4 }}
spec:
  schedule: {{ quote $verify.schedule }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 1
      # One that hangs would keep all later ones from starting.
      activeDeadlineSeconds: 82800
      template:
        {{- include "kvorum.jobPod" (dict "root" . "serviceAccountName" .Values.backup.s3.serviceAccountName) | nindent 8 }}
          restartPolicy: Never
          containers:
            - name: verify
              {{- include "kvorum.container" . | nindent 14 }}
              {{- $endpoints := printf "--endpoints=%s" (include "kvorum.endpoints" (dict "root" .)) }}
              args: {{ list "backup" "verify" (include "kvorum.location" .Values.backup.to) "--scratch=/scratch" $endpoints | toJson }}
              {{- with .Values.backup.s3.existingSecret }}
              envFrom:
                - secretRef: {name: {{ quote . }}}
              {{- end }}
              env:
                - {name: TMPDIR, value: /scratch}
                {{- include "kvorum.backupEnv" . | indent 16 }}
                {{- include "kvorum.clientTlsEnv" . | indent 16 }}
                {{- with .Values.extraEnv }}
                {{- toYaml . | nindent 16 }}
                {{- end }}
              resources:
                {{- toYaml ($verify.resources | default .Values.resources) | nindent 16 }}
              volumeMounts:
                - {name: verify-scratch, mountPath: /scratch}
                {{- include "kvorum.backupMounts" . | indent 16 }}
                {{- if include "kvorum.clientSecret" . }}
                - {name: client-tls, mountPath: /tls/client, readOnly: true}
                {{- end }}
                {{- /* Such as the authority of a private S3. Claims are left to the members. */}}
                {{- $files := list }}
                {{- range $volume := .Values.extraVolumes }}
                {{- if or .secret .configMap .projected }}
                {{- $files = append $files $volume }}
                {{- range $.Values.extraVolumeMounts }}
                {{- if eq .name $volume.name }}
                - {{ toJson . }}
                {{- end }}
                {{- end }}
                {{- end }}
                {{- end }}
          volumes:
            - name: verify-scratch
              {{- toYaml ($verify.scratch | default (dict "emptyDir" dict)) | nindent 14 }}
            {{- include "kvorum.backupVolumes" . | indent 12 }}
            {{- include "kvorum.clientTlsVolume" . | indent 12 }}
            {{- range $files }}
            - {{ toJson . }}
            {{- end }}
{{- end }}
