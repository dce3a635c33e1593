{{- if include "kvorum.offline" . }}
{{- $annotations := dict }}
{{- if .Values.auth.enabled }}
{{- $_ := set $annotations "kvorum/users-checksum" (include "kvorum.usersFile" . | sha256sum) }}
{{- end }}
# Does the work of Helm's hooks: each change of the users or the size starts a pod that applies them, and the Deployment
# is available when that is done. A hook would hold up the sync that repairs a cluster. A Job cannot change, does not
# run again when an earlier size returns, and may set its size after a newer Job.
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "kvorum.metadata" (list . "-sync") | nindent 2 }}
spec:
  replicas: 1
  # The pod with the old size ends before the one with the new size starts.
  strategy:
    type: Recreate
  selector:
    matchLabels:
      {{- include "kvorum.releaseLabels" . | nindent 6 }}
      app.kubernetes.io/component: sync
  template:
    {{- include "kvorum.jobPod" (dict "root" . "component" "sync" "annotations" $annotations) | nindent 4 }}
      # As the first process of its container, a command that waits may ignore SIGTERM.
      terminationGracePeriodSeconds: 2
      initContainers:
        {{- if .Values.auth.enabled }}
        {{- include "kvorum.usersContainer" . | nindent 8 }}
        {{- end }}
        {{- include "kvorum.resizeContainer" . | nindent 8 }}
      containers:
        {{- include "kvorum.idleContainer" . | nindent 8 }}
      volumes:
        {{- include "kvorum.usersVolume" . | indent 8 }}
        {{- include "kvorum.clientTlsVolume" . | indent 8 }}
{{- end }}
