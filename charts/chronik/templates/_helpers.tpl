{{/* The name of the StatefulSet and the prefix of all other names. It leaves room for the longest suffix. */}}
{{- define "chronik.name" -}}
{{- $name := contains "chronik" .Release.Name | ternary .Release.Name (printf "%s-chronik" .Release.Name) -}}
{{- if gt (len $name) 46 -}}
{{- $name = printf "%s-%s" (trunc 37 $name) (sha256sum $name | trunc 8) -}}
{{- end -}}
{{- .Values.fullnameOverride | default (replace "." "-" $name) -}}
{{- end -}}

{{/* The DNS suffix of the pods. */}}
{{- define "chronik.podDomain" -}}
{{ include "chronik.name" . }}-headless.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end -}}

{{- define "chronik.bootstrap" -}}
{{ include "chronik.name" . }}.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}:9092
{{- end -}}

{{- define "chronik.secretName" -}}
{{ .Values.auth.existingSecret | default (printf "%s-auth" (include "chronik.name" .)) }}
{{- end -}}

{{/* The Prometheus job. The alerts aggregate by job, so it is unique for each cluster. */}}
{{- define "chronik.job" -}}
{{ .Release.Namespace }}/{{ include "chronik.name" . }}
{{- end -}}

{{- define "chronik.releaseLabels" -}}
app.kubernetes.io/name: chronik
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end -}}

{{- define "chronik.selector" -}}
{{ include "chronik.releaseLabels" . }}
app.kubernetes.io/component: broker
{{- end -}}

{{- define "chronik.labels" -}}
{{ include "chronik.releaseLabels" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" }}
{{- end -}}

{{/*
An object's metadata. Takes `root`, and optionally `name` or `suffix`, `component`, `labels`, `annotations` and
`isClusterScoped`. The chart's own labels take precedence, because selectors use them.
*/}}
{{- define "chronik.metadata" -}}
{{- $labels := include "chronik.labels" .root | fromYaml -}}
{{- with .component }}{{ $_ := set $labels "app.kubernetes.io/component" . }}{{ end -}}
metadata:
  name: {{ .name | default (print (include "chronik.name" .root) (.suffix | default "")) | quote }}
  {{- if not .isClusterScoped }}
  namespace: {{ quote .root.Release.Namespace }}
  {{- end }}
  labels: {{- merge $labels (.labels | default dict) (.root.Values.commonLabels | default dict) | toYaml | nindent 4 }}
  {{- with merge (dict) (.annotations | default dict) (.root.Values.commonAnnotations | default dict) }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
{{- end -}}

{{/* These two are empty for false. With `--reuse-values`, an earlier chart's values lack the keys. */}}
{{- define "chronik.isPersistent" -}}
{{ if ne (toJson .Values.persistence.enabled) "false" }}true{{ end }}
{{- end -}}

{{- define "chronik.createsServiceAccount" -}}
{{ if ne (toJson (.Values.serviceAccount).create) "false" }}true{{ end }}
{{- end -}}

{{- define "chronik.serviceAccount" -}}
{{ (.Values.serviceAccount).name | default (include "chronik.createsServiceAccount" . | empty | ternary "default" (include "chronik.name" .)) }}
{{- end -}}

{{/* A quantity in bytes. The API server rewrites 1.5Gi as 1536Mi, and 0.1Gi in thousandths of a byte. */}}
{{- define "chronik.bytes" -}}
{{- $unit := regexFind `[A-Za-z]*$` . -}}
{{- $bytes := divf (trimSuffix $unit .) (eq $unit "m" | ternary 1000 1) -}}
{{- range get (dict "k" 1 "K" 1 "M" 2 "G" 3 "T" 4 "P" 5 "E" 6) (trunc 1 $unit) | int | until -}}
{{- $bytes = mulf $bytes (hasSuffix "i" $unit | ternary 1024 1000) -}}
{{- end -}}
{{- int64 $bytes -}}
{{- end -}}

{{/* A value as text. Helm reads numbers from files as floats, which would otherwise print as 6.048e+08. */}}
{{- define "chronik.text" -}}
{{- if kindIs "string" . }}{{ . }}{{ else if kindIs "slice" . }}{{ join "," . }}{{ else }}{{ toJson . }}{{ end -}}
{{- end -}}

{{/* Flattens nested maps, which `--set config.num.partitions=6` creates. They override a key that contains dots. */}}
{{- define "chronik.flatten" -}}
{{- range $key, $value := .settings -}}
{{- $name := printf "%s%s" $.prefix $key -}}
{{- if kindIs "map" $value -}}
{{- include "chronik.flatten" (dict "prefix" (printf "%s." $name) "settings" $value "into" $.into) -}}
{{- else if and (not (kindIs "invalid" $value)) (or $.prefix (not (hasKey $.into $name))) -}}
{{- $_ := set $.into $name (include "chronik.text" $value) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* The schema registry's port, or nothing if it is disabled. */}}
{{- define "chronik.schemaRegistryPort" -}}
{{- if (.Values.schemaRegistry).enabled -}}
{{- $port := .Values.schemaRegistry.port | default 8081 | int -}}
{{- if has $port (list 9092 9093 9094 9644) -}}
{{- fail (printf "schemaRegistry.port is %d, which the nodes already use; choose another port, such as 8081" $port) -}}
{{- end -}}
{{- $port -}}
{{- end -}}
{{- end -}}

{{/* The settings as TOML. */}}
{{- define "chronik.config" -}}
{{- $settings := dict -}}
{{- include "chronik.flatten" (dict "prefix" "" "settings" .Values.config "into" $settings) -}}
{{- if and (include "chronik.schemaRegistryPort" .) .Values.auth.enabled (not .Values.tls.existingSecret) -}}
{{- /* Otherwise no other pod could log in to the registry. */ -}}
{{- if not (hasKey $settings "schema.registry.allow.clear.text") -}}
{{- $_ := set $settings "schema.registry.allow.clear.text" "true" -}}
{{- end -}}
{{- end -}}
{{- range $name, $value := include "chronik.accessSettings" . | fromYaml -}}
{{- if hasKey $settings $name -}}
{{- fail (printf "config sets %s, and so does singleSignOn, audit or auth.groupsClaim; remove one of them" $name) -}}
{{- end -}}
{{- $_ := set $settings $name $value -}}
{{- end -}}
{{- $managed := `^((node|broker)\.id|data\.dir|log\.dirs?|bind|advertise|(kafka|raft|http|schema\.registry)\.port|http\.bind|(advertised\.|external\.)?listeners|process\.roles|controller\.quorum\.(voters|bootstrap\.servers)|cluster\.(enabled|peers|join)|(cluster\.secret|admin\.password|metrics\.token)(\.file)?|console\.oidc\.client\.secret|tls\.(cert|key))$` -}}
{{- range $name, $value := $settings }}
{{- if regexMatch $managed $name }}
{{- fail (printf "config sets %s, which the chart manages; remove it, and use the values auth, singleSignOn, tls, external or schemaRegistry if they apply" $name) }}
{{- end }}
{{ toJson $name }} = {{ toJson $value }}
{{- end }}
{{- end -}}

{{- define "chronik.scripts" -}}
{{- range list "client-properties.sh" "common.sh" "pre-stop.sh" "read-rack.sh" "start.sh" }}
{{ . }}: |
  {{- $.Files.Get (print "files/" .) | replace "\r\n" "\n" | trim | nindent 2 }}
{{- end }}
{{- end -}}
