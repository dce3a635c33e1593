{{- /*
Members take these settings only at the founding, so a client applies them. It may wait for a day until an upgrade of
kvorum is finished, and must hold up nothing meanwhile: it is no hook, and no part of sync.yaml.
*/}}
{{- $containers := list }}
{{- range $name := list "history" "key-bytes-max" }}
{{- $value := index $.Values.settings $name }}
{{- if not (kindIs "invalid" $value) }}
{{- $text := include "kvorum.settingText" $value }}
{{- $args := list "settings" "set" $name $text "--wait" "2d" }}
{{- $args = include "kvorum.writerFlags" $ | fromJsonArray | concat $args }}
{{- if and (eq $name "history") $.Values.allowShorterHistory }}
{{- $args = append $args "--yes" }}
{{- end }}
{{- $env := ternary $.Values.extraEnv list (contains "$(" $text) }}
{{- $containers = append $containers (include "kvorum.jobContainer" (dict "root" $ "name" $name "args" $args "env" $env)) }}
{{- end }}
{{- end }}
{{- with .Values.softQuota }}
{{- /* Each site has its own, so a standby sets it too. */}}
{{- $args := list "settings" "set" "soft-quota" . "--wait" "2d" }}
{{- $containers = append $containers (include "kvorum.jobContainer" (dict "root" $ "name" "soft-quota" "args" $args "env" list)) }}
{{- end }}
{{- if include "kvorum.offline" . }}
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "kvorum.metadata" (list . "-settings") | nindent 2 }}
spec:
  # It stays without values: a sync that does not prune would leave a pod that sets the old ones again.
  replicas: {{ if $containers }}1{{ else }}0{{ end }}
  progressDeadlineSeconds: 172800
  strategy:
    type: Recreate
  selector:
    matchLabels:
      {{- include "kvorum.releaseLabels" . | nindent 6 }}
      app.kubernetes.io/component: settings
  template:
    {{- include "kvorum.jobPod" (dict "root" . "component" "settings") | nindent 4 }}
      terminationGracePeriodSeconds: 2
      {{- with $containers }}
      initContainers:
        {{- join "\n" . | nindent 8 }}
      {{- end }}
      containers:
        {{- include "kvorum.idleContainer" . | nindent 8 }}
      volumes:
        {{- include "kvorum.clientTlsVolume" . | indent 8 }}
{{- else if $containers }}
# Helm deletes it with the next revision, so that it cannot set its values after newer ones.
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "kvorum.metadata" (list . (printf "-settings-%d" .Release.Revision)) | nindent 2 }}
spec:
  backoffLimit: 1000
  template:
    {{- include "kvorum.jobPod" (dict "root" . "component" "settings") | nindent 4 }}
      restartPolicy: OnFailure
      terminationGracePeriodSeconds: 2
      {{- with initial $containers }}
      initContainers:
        {{- join "\n" . | nindent 8 }}
      {{- end }}
      containers:
        {{- last $containers | nindent 8 }}
      volumes:
        {{- include "kvorum.clientTlsVolume" . | indent 8 }}
{{- end }}
