{{- if .Values.prometheusRule.enabled }}
{{- if not .Values.serviceMonitor.enabled }}
{{- fail "the alerts select the job that the ServiceMonitor defines; set serviceMonitor.enabled=true" }}
{{- end }}
{{- /* Each metric gets this release's job, so that the rules ignore other Chronik and Kafka clusters. */}}
{{- $alerts := .Files.Get "files/alerts.yml" | fromYaml }}
{{- $scoped := printf "${0}{job=%q}" (include "chronik.job" .) }}
{{- range $alerts.groups }}
{{- range .rules }}
{{- $_ := set . "expr" (regexReplaceAll `\b(chronik|kafka|process)_\w+` .expr $scoped | replace "}{" ",") }}
{{- /* The job is known here, so the alert needs no earlier samples. */}}
{{- if eq .alert "AllNodesDown" }}
{{- $_ := set . "expr" (printf "absent(chronik_build_info{job=%q})" (include "chronik.job" $)) }}
{{- end }}
{{- end }}
{{- end }}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
{{ include "chronik.metadata" (dict "root" $ "labels" .Values.prometheusRule.labels) }}
spec: {{- toYaml $alerts | nindent 2 }}
{{- end }}
