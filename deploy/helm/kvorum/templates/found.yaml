{{- if include "kvorum.founds" . }}
{{- $found := include "kvorum.jobContainer" (dict "root" . "name" "found" "args" (list "cluster" "found" "--wait" "1h")) }}
# Not a hook: `helm install --wait` runs hooks after the members are ready, and they are not ready before this Job.
# It has no time to live: a tool that restores missing objects would run it again.
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "kvorum.metadata" (list . (printf "-found-%d" .Release.Revision)) | nindent 2 }}
spec:
  # Pods may wait for nodes and volumes for days.
  backoffLimit: 1000
  template:
    {{- include "kvorum.jobPod" . | nindent 4 }}
      restartPolicy: OnFailure
      {{- if or (include "kvorum.resumes" .) .Values.clusterToken }}
      # The volumes may bring a cluster of another size.
      initContainers:
        {{- $found | nindent 8 }}
      containers:
        {{- include "kvorum.resizeContainer" . | nindent 8 }}
      {{- else }}
      containers:
        {{- $found | nindent 8 }}
      {{- end }}
      volumes:
        {{- include "kvorum.clientTlsVolume" . | indent 8 }}
{{- end }}
