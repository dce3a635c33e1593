{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "kvorum.metadata" (list . "") | nindent 2 }}
spec:
  # The other pods too, so that they work in a namespace that denies all traffic by default.
  podSelector:
    matchLabels:
      {{- include "kvorum.releaseLabels" . | nindent 6 }}
  policyTypes: [Ingress, Egress]
  ingress:
    - ports: [{port: 2380}]
      from:
        - podSelector:
            matchLabels:
              {{- include "kvorum.memberLabels" . | nindent 14 }}
    - ports: [{port: 2379}]
      from:
        - podSelector:
            matchLabels:
              {{- include "kvorum.releaseLabels" . | nindent 14 }}
    - ports: [{port: 2379}]
      {{- with .Values.networkPolicy.clients }}
      from:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    - ports: [{port: 2381}]
      {{- with .Values.networkPolicy.metrics }}
      from:
        {{- toYaml . | nindent 8 }}
      {{- end }}
  egress:
    - ports: [{port: 2379}, {port: 2380}]
      to:
        - podSelector:
            matchLabels:
              {{- include "kvorum.memberLabels" . | nindent 14 }}
    # DNS, wherever it runs. OpenShift's listens on 5353.
    - ports:
        - {port: 53, protocol: UDP}
        - {port: 53, protocol: TCP}
        - {port: 5353, protocol: UDP}
        - {port: 5353, protocol: TCP}
    {{- if and (include "kvorum.usesS3" .) .Values.backup.s3.egress }}
    {{- toYaml .Values.backup.s3.egress | nindent 4 }}
    {{- end }}
    {{- if include "kvorum.hasOtherSite" . }}
    {{- /* The default is repeated for `--reuse-values`. */}}
    {{- with dig "egress" (fromJsonArray `[{"ports": [{"port": 2379}]}]`) .Values.standby }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
    {{- end }}
{{- end }}
