{{- /* Refuses the changes that a rolling update cannot make. This renders nothing, and needs cluster access. */}}
{{- $name := include "chronik.name" . }}
{{- $namespace := .Release.Namespace }}
{{- $live := lookup "apps/v1" "StatefulSet" $namespace $name }}

{{- if and .Release.IsUpgrade (not $live) }}
{{- range (lookup "apps/v1" "StatefulSet" $namespace "").items }}
{{- if deepEqual .spec.selector.matchLabels (include "chronik.selector" $ | fromYaml) }}
{{- fail (printf "renaming the StatefulSet to %s would start an empty cluster on new volumes; set fullnameOverride=%s" $name .metadata.name) }}
{{- end }}
{{- end }}
{{- end }}

{{- if $live }}
{{- $claims := $live.spec.volumeClaimTemplates }}
{{- if ne (empty $claims) (empty (include "chronik.isPersistent" .)) }}
{{- fail "persistence.enabled cannot change, because every node would lose its data; restore the value, or install a new release" }}
{{- end }}
{{- range $claims }}
{{- $size := .spec.resources.requests.storage }}
{{- if ne (include "chronik.bytes" $size) (include "chronik.bytes" $.Values.persistence.size) }}
{{- fail (printf "Kubernetes cannot change the volume size of a StatefulSet; keep persistence.size=%s, or follow docs/kubernetes.md#enlarge-the-volumes" $size) }}
{{- end }}
{{- if ne (.spec.storageClassName | default "") ($.Values.persistence.storageClass | default "") }}
{{- fail "Kubernetes cannot change the storage class of a StatefulSet; restore persistence.storageClass, or follow docs/kubernetes.md#replace-a-volume" }}
{{- end }}
{{- end }}

{{- /* A new pod must be able to connect to each ready one. Those may be older than the StatefulSet's template. */}}
{{- $mode := include "chronik.securityMode" . }}
{{- $toml := dig "data" "chronik.toml" "" (lookup "v1" "ConfigMap" $namespace $name) }}
{{- $hasPeers := gt (max $live.spec.replicas .Values.replicas) 1 }}
{{- $isExplicit := or .Values.auth.transition (.Values.config).security (contains `"CHRONIK_SECURITY"` (toJson .Values.extraEnv)) }}
{{- range $id := until (int $live.spec.replicas) }}
{{- $pod := lookup "v1" "Pod" $namespace (printf "%s-%d" $name $id) }}
{{- range dig "status" "conditions" list $pod }}
{{- if and (eq .type "Ready") (eq .status "True") }}
{{- $env := list }}
{{- range $pod.spec.containers }}{{ if eq .name "chronik" }}{{ $env = .env }}{{ end }}{{ end }}
{{- $current := include "chronik.securityModeOf" (dict "env" $env "toml" $toml) }}
{{- if and $hasPeers (eq $current "off") (eq $mode "enforced") }}
{{- fail (printf "pod %s runs without authentication, so a secured pod could not connect to it. First upgrade with auth.enabled=true and auth.transition=true. Once all pods are replaced and all clients authenticate, set auth.transition=false" $pod.metadata.name) }}
{{- end }}
{{- if and (eq $mode "off") (ne $current "off") (or (not $isExplicit) (and $hasPeers (eq $current "enforced"))) }}
{{- fail (printf "pod %s uses authentication, so an unsecured pod could not join its cluster. First upgrade with auth.enabled=true and auth.transition=true. Once all pods are replaced, set auth.enabled=false and keep auth.transition=true" $pod.metadata.name) }}
{{- end }}

{{- $wanted := include "chronik.secretName" $ }}
{{- range $pod.spec.volumes }}
{{- if and $hasPeers $.Values.auth.enabled (eq .name "auth") .secret (ne .secret.secretName $wanted) }}
{{- $old := lookup "v1" "Secret" $namespace .secret.secretName | include "chronik.clusterSecrets" | fromJsonArray }}
{{- $new := lookup "v1" "Secret" $namespace $wanted | include "chronik.clusterSecrets" | fromJsonArray }}
{{- /* Another tool may still have to create an existingSecret. */}}
{{- if and $old (or $new (not $.Values.auth.existingSecret)) (not (and (has (first $old) $new) (has (first $new) $old))) }}
{{- fail (printf "the Secrets %s and %s differ in cluster-secret, so a new pod could not connect to the others; copy the value, and then change it as in docs/rotation.md" .secret.secretName $wanted) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}

{{- /* A rolling update ignores lower pods and the disruption budget. Fewer than three nodes cannot spare one anyway. */}}
{{- $isRolling := eq (include "chronik.updateStrategy" . | fromJson).type "RollingUpdate" }}
{{- $restarts := and $isRolling (ne (dig "metadata" "annotations" "checksum/pods" "" $live) (include "chronik.podsChecksum" .)) }}
{{- if and $restarts (ge (int $live.spec.replicas) 3) (ne (int .Values.repairRevision) .Release.Revision) }}
{{- with include "chronik.blockingPods" (dict "root" . "live" $live) }}
{{- fail (printf "this upgrade would stop a ready pod while these pods are not ready: %s. That could remove the quorum, so wait until they are ready. If this upgrade repairs them, add --set repairRevision=%d, and then run: kubectl --namespace %s delete pod %s" . $.Release.Revision $namespace .) }}
{{- end }}
{{- end }}
{{- end }}
