{{/* The variables for the bucket. With `--reuse-values`, an earlier chart's values have no remoteStorage. */}}
{{- define "chronik.remoteStorageEnv" -}}
{{- $remote := .Values.remoteStorage | default dict -}}
{{- if $remote.url }}
{{- /* The schema's error would repeat a secret in the URL. */}}
{{- if not (regexMatch `^((s3|gs|az)://[^@?#/][^@?#]*|file:///[^?#]+)$` $remote.url) }}
{{- fail "remoteStorage.url must be s3://bucket/prefix, gs://bucket/prefix, az://container/prefix or file:///path, without credentials; put those in remoteStorage.existingSecret" }}
{{- end }}
{{- $scheme := splitList ":" $remote.url | first }}
- {name: CHRONIK_REMOTE_STORAGE_URL, value: {{ quote $remote.url }}}
{{- with $remote.endpoint }}
{{- $variable := get (dict "s3" "AWS_ENDPOINT_URL" "gs" "GOOGLE_BASE_URL" "az" "AZURE_STORAGE_ENDPOINT") $scheme }}
- {name: {{ required "remoteStorage.endpoint does not apply to file://; remove it" $variable }}, value: {{ quote . }}}
{{- end }}
{{- with $remote.region }}
{{- if ne $scheme "s3" }}{{ fail "remoteStorage.region applies only to s3://; remove it" }}{{ end }}
- {name: AWS_REGION, value: {{ quote . }}}
{{- end }}
{{- with $remote.restore }}
- {name: CHRONIK_RESTORE, value: {{ quote . }}}
{{- end }}
{{- else if or $remote.endpoint $remote.region $remote.existingSecret $remote.restore }}
{{- fail "the values of remoteStorage need a bucket; set remoteStorage.url" }}
{{- end }}
{{- end -}}

{{/* Azure gives the token of a workload identity only to pods with this label. */}}
{{- define "chronik.identityLabels" -}}
{{- if hasKey ((.Values.serviceAccount).annotations | default dict) "azure.workload.identity/client-id" -}}
azure.workload.identity/use: "true"
{{- end -}}
{{- end -}}
