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
{{- end }}
{{- end }}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ include "chronik.name" $ }}
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- include "chronik.labels" $ | nindent 4 }}
    {{- with .Values.prometheusRule.labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec: {{- toYaml $alerts | nindent 2 }}
{{- end }}
