{{- $job := printf "%s/%s" .Release.Namespace (include "kvorum.fullname" .) }}
{{- with .Values.metrics.podMonitor }}
{{- if .enabled }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  {{- include "kvorum.metadata" (list $ "" .labels) | nindent 2 }}
spec:
  selector:
    matchLabels:
      {{- include "kvorum.memberLabels" $ | nindent 6 }}
  podMetricsEndpoints:
    - port: metrics
      interval: {{ .interval }}
      relabelings:
        - {action: replace, targetLabel: job, replacement: {{ quote $job }}}
        # A member keeps its name when its address changes.
        - {action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
{{- end }}
{{- end }}

{{- with .Values.metrics.alerts }}
{{- if .enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  {{- include "kvorum.metadata" (list $ "" .labels) | nindent 2 }}
spec:
  {{- /* The rules select only this release, so that two releases do not report each other's faults. */}}
  {{- $own := printf "job=%q" $job }}
  {{- $rules := $.Files.Get "files/alerts.yaml" | replace `job=~".+"` $own | replace `job="raft-kv-store"` $own | fromYaml }}
  groups:
    {{- required "files/alerts.yaml is no link to deploy/alerts.yaml: check out with symbolic links" $rules.groups | toYaml | nindent 4 }}
{{- end }}
{{- end }}

{{- with .Values.metrics.dashboard }}
{{- if .enabled }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "kvorum.metadata" (list $ "-dashboard" .labels) | nindent 2 }}
data:
  kvorum.json: {{ $.Files.Get "files/grafana-dashboard.json" | toJson }}
{{- end }}
{{- end }}
