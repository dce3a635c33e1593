{{/* Short enough for the longest suffix, and for the labels that the StatefulSet controller derives from it. */}}
{{- define "kvorum.fullname" -}}
{{- $default := ternary .Release.Name (printf "%s-kvorum" .Release.Name) (contains "kvorum" .Release.Name) -}}
{{- /* A release may have dots and begin with a digit, a Service may not. */ -}}
{{- $default = regexReplaceAll "^([0-9])" (replace "." "-" $default) "kv-${1}" -}}
{{- if gt (len $default) 48 -}}
{{- $default = printf "%s-%s" (trunc 39 $default) (sha256sum $default | trunc 8) -}}
{{- end -}}
{{- .Values.fullnameOverride | default $default -}}
{{- end }}

{{/* The member POD has the DNS name POD.DOMAIN. */}}
{{- define "kvorum.domain" -}}
{{ include "kvorum.fullname" . }}-headless.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- define "kvorum.image" -}}
{{- with .Values.image -}}
{{ .repository }}{{ if .digest }}@{{ .digest }}{{ else }}:{{ .tag | default $.Chart.AppVersion }}{{ end }}
{{- end -}}
{{- end }}

{{- define "kvorum.releaseLabels" -}}
app.kubernetes.io/name: kvorum
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/* Selects the members, but not the pods of Jobs. */}}
{{- define "kvorum.memberLabels" -}}
{{ include "kvorum.releaseLabels" . }}
app.kubernetes.io/component: member
{{- end }}

{{- define "kvorum.labels" -}}
{{ include "kvorum.releaseLabels" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" }}
{{- end }}

{{/* The start of `metadata`. Takes the root context and the suffix of the name. */}}
{{- define "kvorum.metadata" -}}
{{- $root := first . -}}
name: {{ include "kvorum.fullname" $root }}{{ last . }}
namespace: {{ $root.Release.Namespace | quote }}
labels:
  {{- include "kvorum.labels" $root | nindent 2 }}
{{- end }}

{{- define "kvorum.peerSecret" -}}
{{ .Values.tls.peer.existingSecret | default (printf "%s-peer-tls" (include "kvorum.fullname" .)) }}
{{- end }}

{{/* Empty if clients connect without TLS. */}}
{{- define "kvorum.clientSecret" -}}
{{- if .Values.tls.client.issuerRef -}}
{{ include "kvorum.fullname" . }}-client-tls
{{- else -}}
{{ .Values.tls.client.existingSecret }}
{{- end -}}
{{- end }}

{{- define "kvorum.scheme" -}}
{{ if include "kvorum.clientSecret" . }}https{{ else }}http{{ end }}
{{- end }}

{{/* Names of members, comma-separated. Takes the root context and a list of ordinals. */}}
{{- define "kvorum.memberNames" -}}
{{- range $index, $ordinal := last . -}}
{{ if $index }},{{ end }}{{ include "kvorum.fullname" (first $) }}-{{ int $ordinal }}
{{- end -}}
{{- end }}
