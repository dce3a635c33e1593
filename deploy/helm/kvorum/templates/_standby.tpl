{{/* Not empty if the members know another site. After `--reuse-values`, `standby` may be missing. */}}
{{- define "kvorum.hasOtherSite" -}}
{{ if (.Values.standby).of }}true{{ end }}
{{- end }}

{{/* Flags of a command that changes what a standby copies. A switch changes no value, so only the cluster knows its role. */}}
{{- define "kvorum.writerFlags" -}}
{{ if include "kvorum.hasOtherSite" . }}["--if-writable"]{{ else }}[]{{ end }}
{{- end }}

{{- define "kvorum.standbyArgs" -}}
{{- with .Values.service.externalUrls }}
{{- /* The member's own URL stays first: commands and the console reach each member by it. */}}
{{- $own := printf "%s://$(POD_NAME).%s:2379" (include "kvorum.scheme" $) (include "kvorum.domain" $) }}
- {{ printf "--advertise-client=%s,%s" $own (join "," .) | quote }}
{{- end }}
{{- with (.Values.standby).of }}
- {{ printf "--standby-of=%s" (join "," .) | quote }}
{{- end }}
{{- if (.Values.standby).caSecret }}
- --standby-cacert=/tls/standby-ca/ca.crt
{{- end }}
{{- if (.Values.standby).certSecret }}
- --standby-cert=/tls/standby-cert/tls.crt
- --standby-key=/tls/standby-cert/tls.key
{{- end }}
{{- end }}

{{- define "kvorum.standbyEnv" -}}
{{- with (.Values.standby).user }}
- name: STANDBY_PASSWORD
  valueFrom:
    secretKeyRef: {{ toJson $.Values.standby.passwordSecret }}
- {name: KVORUM_STANDBY_USER, value: {{ printf "%s:$(STANDBY_PASSWORD)" . | quote }}}
{{- end }}
{{- end }}

{{- define "kvorum.standbyMounts" -}}
{{- if (.Values.standby).caSecret }}
- {name: standby-ca, mountPath: /tls/standby-ca, readOnly: true}
{{- end }}
{{- if (.Values.standby).certSecret }}
- {name: standby-cert, mountPath: /tls/standby-cert, readOnly: true}
{{- end }}
{{- end }}

{{- define "kvorum.standbyVolumes" -}}
{{- with (.Values.standby).caSecret }}
- name: standby-ca
  secret: {secretName: {{ quote . }}, defaultMode: 288} # 0440
{{- end }}
{{- with (.Values.standby).certSecret }}
- name: standby-cert
  secret: {secretName: {{ quote . }}, defaultMode: 288} # 0440
{{- end }}
{{- end }}
