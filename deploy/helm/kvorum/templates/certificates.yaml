{{- $name := include "kvorum.fullname" . }}
{{- $members := printf "*.%s" (include "kvorum.domain" .) }}

{{- if not (or .Values.tls.peer.existingSecret .Values.tls.peer.issuerRef) }}
apiVersion: v1
kind: Secret
metadata:
  {{- include "kvorum.metadata" (list . "-peer-tls") | nindent 2 }}
type: kubernetes.io/tls
data:
  {{- with (lookup "v1" "Secret" .Release.Namespace (include "kvorum.peerSecret" .)).data }}
  {{- toYaml . | nindent 2 }}
  {{- else }}
  {{- /* The key of the authority is not kept: this one certificate fits all members. */}}
  {{- $authority := genCA (printf "%s peers" $name) 3650 }}
  {{- $certificate := genSignedCert $name nil (list $members) 3650 $authority }}
  ca.crt: {{ b64enc $authority.Cert }}
  tls.crt: {{ b64enc $certificate.Cert }}
  tls.key: {{ b64enc $certificate.Key }}
  {{- end }}
{{- end }}

{{- $service := printf "%s.%s" $name .Release.Namespace }}
{{- $serviceNames := list $name $service (printf "%s.svc" $service) (printf "%s.svc.%s" $service .Values.clusterDomain) }}
{{- $names := dict "peer" (list $members) "client" (concat $serviceNames (list $members) .Values.tls.client.extraDnsNames) }}
{{- range $port, $tls := .Values.tls }}
{{- if $tls.issuerRef }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  {{- include "kvorum.metadata" (list $ (printf "-%s" $port)) | nindent 2 }}
spec:
  secretName: {{ $name }}-{{ $port }}-tls
  issuerRef:
    {{- toYaml $tls.issuerRef | nindent 4 }}
  dnsNames:
    {{- get $names $port | toYaml | nindent 4 }}
  usages: [digital signature, server auth, client auth]
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Always}
{{- end }}
{{- end }}
