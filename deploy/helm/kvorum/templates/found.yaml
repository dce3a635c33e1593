{{- if include "kvorum.founds" . }}
{{- $offline := include "kvorum.offline" . }}
{{- /* The former name of `cluster bootstrap` also works in older images, and keeps an existing Job unchanged. */}}
{{- $container := dict "root" . "name" "found" "args" (list "cluster" "found" "--wait" "1h") }}
{{- if $offline }}
{{- /*
The name is the same in each render, so that the Job runs once: one with a new name would found again after a loss of
all volumes. A Job cannot change, so it must not depend on the size. It needs to reach only one member.
*/}}
{{- $_ := set $container "members" 3 }}
{{- end }}
{{- $found := include "kvorum.jobContainer" $container }}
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
    {{- include "kvorum.jobPod" (dict "root" .) | nindent 4 }}
      restartPolicy: OnFailure
      {{- if and (not $offline) (or (include "kvorum.resumes" .) .Values.clusterToken) }}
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
