{{/*
Without a partition, Kubernetes recreates a pod from the old template until the rolling update has reached it. Deleting a
broken pod would then not repair it.
*/}}
{{- define "chronik.updateStrategy" -}}
{{- $strategy := merge (deepCopy (.Values.updateStrategy | default dict)) (dict "type" "RollingUpdate") -}}
{{- if and (eq $strategy.type "RollingUpdate") (not $strategy.rollingUpdate) -}}
{{- $_ := set $strategy "rollingUpdate" (dict "partition" 0) -}}
{{- end -}}
{{- toJson $strategy -}}
{{- end -}}

{{/* An upgrade that keeps this restarts no pod. */}}
{{- define "chronik.podsChecksum" -}}
{{ print (include "chronik.podTemplate" .) (include "chronik.updateStrategy" .) | sha256sum }}
{{- end -}}

{{/* The longest wait of a terminating pod. With `--reuse-values`, an earlier chart's values lack the key. */}}
{{- define "chronik.maxWaitSeconds" -}}
{{- with .Values.shutdown -}}
{{ if .waitSeconds }}{{ max .waitSeconds (dig "maxWaitSeconds" 604800 .) }}{{ else }}0{{ end }}
{{- end -}}
{{- end -}}

{{/*
The pods that are down, and that a rolling update would reach only after it has deleted a ready one. It starts with the
highest id, and waits for each pod that it has replaced. Takes the root context as `root`, and the StatefulSet as `live`.
*/}}
{{- define "chronik.blockingPods" -}}
{{- $down := list -}}
{{- $blocking := list -}}
{{- $partition := dig "rollingUpdate" "partition" 0 (include "chronik.updateStrategy" .root | fromJson) | int -}}
{{- range $id := until (int (min .live.spec.replicas .root.Values.replicas)) -}}
{{- $name := printf "%s-%d" $.live.metadata.name $id -}}
{{- $pod := lookup "v1" "Pod" $.live.metadata.namespace $name -}}
{{- $isReady := false -}}
{{- range dig "status" "conditions" list $pod -}}
{{- if and (eq .type "Ready") (eq .status "True") (not $pod.metadata.deletionTimestamp) }}{{ $isReady = true }}{{ end -}}
{{- end -}}
{{- if not $isReady }}{{ $down = append $down $name }}{{ else if ge $id $partition }}{{ $blocking = $down }}{{ end -}}
{{- end -}}
{{- join " " $blocking -}}
{{- end -}}
