{{/* The security mode of a container: off, transition or enforced. Takes its `env` and its `toml` settings. */}}
{{- define "chronik.securityModeOf" -}}
{{- $variables := dict -}}
{{- range .env }}{{ $_ := set $variables .name .value }}{{ end -}}
{{- $hasSecret := or (hasKey $variables "CHRONIK_CLUSTER_SECRET_FILE") (hasKey $variables "CHRONIK_CLUSTER_SECRET") -}}
{{- $configured := regexFind `(?m)^"security" = "\w+` (.toml | default "") | trimPrefix `"security" = "` -}}
{{- coalesce $variables.CHRONIK_SECURITY $configured (ternary "enforced" "off" $hasSecret) | lower -}}
{{- end -}}

{{- define "chronik.nodeSecurityEnv" -}}
{{ include "chronik.securityEnv" . }}
{{- if .Values.auth.transition }}
- {name: CHRONIK_SECURITY, value: {{ ternary "transition" "off" .Values.auth.enabled | quote }}}
{{- end }}
{{- end -}}

{{/* The security mode that the values select. */}}
{{- define "chronik.securityMode" -}}
{{- $env := concat (include "chronik.nodeSecurityEnv" . | fromYamlArray) (.Values.extraEnv | default list) -}}
{{- include "chronik.securityModeOf" (dict "env" $env "toml" (include "chronik.config" .)) -}}
{{- end -}}

{{/* The cluster secrets in a Secret, as a JSON list. */}}
{{- define "chronik.clusterSecrets" -}}
{{ regexFindAll `[^,\s]+` (dig "data" "cluster-secret" "" . | b64dec) -1 | toJson }}
{{- end -}}
