{{/* The settings for groups, single sign-on and the audit log, as YAML. An earlier chart's values lack their keys. */}}
{{- define "chronik.accessSettings" -}}
{{- $signOn := .Values.singleSignOn | default dict -}}
{{- $hasSignOn := values $signOn | compact -}}
{{- if and (or $hasSignOn .Values.auth.groupsClaim) (not .Values.auth.enabled) }}
{{- fail "singleSignOn and auth.groupsClaim need ACLs; set auth.enabled=true" }}
{{- end }}
{{- if $hasSignOn }}
{{- if .Values.auth.transition }}
{{- fail "singleSignOn needs enforced ACLs; remove it while auth.transition=true" }}
{{- end }}
{{- /* The schema's error would repeat a secret in the URL. */}}
{{- $url := `^(https://[^/@?#;\s]+|http://(localhost|127\.0\.0\.1)(:\d+)?)(/[^?#;\s]*)?` }}
{{- range $name, $ending := dict "issuerUrl" "" "redirectUrl" "/api/v1/oidc/callback" }}
{{- if not (regexMatch (print $url $ending "$") (get $signOn $name)) }}
{{- fail (printf "singleSignOn.%s must be https://HOST[/PATH]%s, without credentials or a query; http:// is allowed only for localhost" $name $ending) }}
{{- end }}
{{- end }}
console.oidc.issuer.url: {{ toJson $signOn.issuerUrl }}
console.oidc.redirect.url: {{ toJson $signOn.redirectUrl }}
console.oidc.client.id: {{ required "single sign-on needs a client; set singleSignOn.clientId" $signOn.clientId | toJson }}
{{- if $signOn.existingSecret }}
console.oidc.client.secret.file: /etc/chronik/oidc/client-secret
{{- end }}
{{- end }}
{{- with .Values.auth.groupsClaim }}
sasl.oauthbearer.groups.claim.name: {{ toJson . }}
{{- end }}
{{- if (.Values.audit).enabled }}
audit.log: stdout
{{- end }}
{{- end -}}
