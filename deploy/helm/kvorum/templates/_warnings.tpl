{{/* One line each. Helm prints them in the notes; an offline render has them in an annotation of the StatefulSet. */}}
{{- define "kvorum.warnings" -}}
{{- $size := include "kvorum.size" . | int }}
{{- $offline := include "kvorum.offline" . }}
{{- $ingress := .Values.ingress | default dict }}

{{- if eq (mod $size 2) 0 }}
{{ $size }} members tolerate no more failures than {{ sub $size 1 }}. Choose an odd number of replicas.
{{- end }}
{{- if gt (include "kvorum.podCount" . | int) $size }}
There are more pods than members. The others stay unready and hold up updates: lower the number of pods when their members have left.
{{- end }}
{{- if not .Values.storage.persistent }}
storage.persistent is false. The data is lost when a majority of the pods is replaced or removed at the same time.
{{- end }}

{{- if .Values.allowShorterHistory }}
allowShorterHistory is true. Set it to false when the history is shortened: until then, a lower settings.history discards revisions.
{{- end }}

{{- if $offline }}
{{- if include "kvorum.founds" . }}
This render may found a cluster. Set newCluster=false after the first sync.
{{- end }}
{{- if not (or .Values.tls.peer.existingSecret .Values.tls.peer.issuerRef) }}
Each render has another peer authority. Set tls.peer.existingSecret or tls.peer.issuerRef if you apply more than one.
{{- end }}
{{- if and .Values.storage.persistent (eq .Values.storage.whenScaled "Delete") }}
storage.whenScaled=Delete is ignored: without Helm's hooks, pods may stop before their members have left. Delete their claims yourself.
{{- end }}
{{- else }}
{{- if eq (toString .Values.newCluster) "true" }}
newCluster is true. Set it to auto now: until then, upgrades found an empty cluster if all volumes are lost, and do not remove members before their pods stop.
{{- end }}
{{- if .Values.updateWhileUnready }}
updateWhileUnready is true. Set it to false when the members are ready: until then, an upgrade may stop a second member.
{{- end }}
{{- end }}

{{- if and (include "kvorum.isServiceExposed" .) .Values.auth.enabled (not (include "kvorum.clientSecret" .)) }}
The {{ .Values.service.type }} has no TLS: passwords and values travel in plaintext. Set tls.client.
{{- end }}
{{- if and (include "kvorum.hasOtherSite" .) .Values.networkPolicy.enabled (eq (toJson .Values.networkPolicy.clients) `[{"podSelector":{}}]`) }}
The network policy admits only this namespace, so the other site can neither copy nor fence this one. Add it to networkPolicy.clients.
{{- end }}
{{- if $ingress.enabled }}
{{- if and .Values.networkPolicy.enabled (eq (toJson .Values.networkPolicy.clients) `[{"podSelector":{}}]`) }}
The network policy admits only this namespace. Add the ingress controller to networkPolicy.clients.
{{- end }}
{{- end }}
{{- end }}

{{/* Whether the Service admits any address outside the Kubernetes cluster. */}}
{{- define "kvorum.isServiceExposed" -}}
{{- $ranges := .Values.service.loadBalancerSourceRanges | default list -}}
{{- $isLimited := and (eq .Values.service.type "LoadBalancer") $ranges (not (has "0.0.0.0/0" $ranges)) (not (has "::/0" $ranges)) -}}
{{- if and (ne .Values.service.type "ClusterIP") (not $isLimited) }}true{{ end -}}
{{- end }}
