{{/* A value of `settings` as the member gets it. toString would write a large number with an exponent. */}}
{{- define "kvorum.settingText" -}}
{{ ternary . (toJson .) (kindIs "string" .) }}
{{- end }}

{{/* The origins of the console behind the Ingress, comma-separated. Without tlsSecret, TLS may end before the Ingress. */}}
{{- define "kvorum.ingressOrigins" -}}
{{- with .Values.ingress -}}
{{- if .enabled -}}
{{ if not .tlsSecret }}http://{{ .host }},{{ end }}https://{{ .host }}
{{- end -}}
{{- end -}}
{{- end }}

{{- define "kvorum.settingsArgs" -}}
{{- $settings := deepCopy .Values.settings }}
{{- with include "kvorum.ingressOrigins" . }}
{{- /* Members refuse writes from pages under a name that they do not know. */}}
{{- $_ := set $settings "cors" (list $settings.cors . | compact | join ",") }}
{{- end }}
{{- range $flag, $value := $settings }}
{{- if not (kindIs "invalid" $value) }}
{{- $text := include "kvorum.settingText" $value }}
{{- /* A member needs a unit for these two. In the values, a bare number means hours, as for the history. */}}
{{- if and (has $flag (list "backup-base-interval" "scrub-interval")) (regexMatch "^[0-9.]*[1-9][0-9.]*$" $text) }}
{{- $text = print $text "h" }}
{{- end }}
- {{ printf "--%s=%s" $flag $text | quote }}
{{- end }}
{{- end }}
{{- end }}

{{/* The bytes of a size in the right form. */}}
{{- define "kvorum.bytes" -}}
{{- $unit := regexFind "[kmgtp]i?" (lower .) -}}
{{- $bytes := regexFind "^[0-9.]+" . | float64 -}}
{{- range until (get (dict "k" 1 "m" 2 "g" 3 "t" 4 "p" 5) (trunc 1 $unit) | int) -}}
{{- $bytes = mulf $bytes (ternary 1024 1000 (hasSuffix "i" $unit)) -}}
{{- end -}}
{{ int64 $bytes }}
{{- end }}

{{/* Refuses names that a member does not know, and values of the wrong form. Either would stop the member. */}}
{{- define "kvorum.checkSettings" -}}
{{- $placeholders := .Files.Get "files/settings.yaml" | fromYaml }}
{{- $forms := .Files.Get "files/setting-forms.yaml" | fromYaml }}
{{- $faults := list }}
{{- range $name, $value := .Values.settings }}
{{- if not (kindIs "invalid" $value) }}
{{- $text := include "kvorum.settingText" $value | trim }}
{{- $form := get $placeholders $name | splitList "|" | first | get $forms }}
{{- if not (hasKey $placeholders $name) }}
{{- $faults = append $faults (printf "settings.%s is unknown (`kvorum serve --help` lists the settings)" $name) }}
{{- /* Kubernetes replaces $(VARIABLE) later. */}}
{{- else if and $form (not (contains "$(" $text)) (not (regexMatch (printf "^(%s)$" $form.pattern) $text)) }}
{{- $faults = append $faults (printf "settings.%s cannot be %q (write %s)" $name $text $form.advice) }}
{{- else if and (eq $name "key-bytes-max") (gt (include "kvorum.bytes" $text | int64) 32000) }}
{{- $faults = append $faults (printf "settings.%s cannot be %q (the most is 32000 bytes)" $name $text) }}
{{- end }}
{{- end }}
{{- end }}
{{- $isOn := "^(?i:true|t|1)$" }}
{{- if and (get .Values.settings "allow-plaintext" | toString | regexMatch $isOn) (not (get .Values.settings "migrate-to-tls" | toString | regexMatch $isOn)) }}
{{- $faults = append $faults "settings.allow-plaintext cannot be set beside the members' certificates (remove it; only during a migration to TLS, set settings.migrate-to-tls, which also opens the peer port)" }}
{{- end }}
{{- with $faults }}{{ fail (join "; " .) }}{{ end }}
{{- end }}
