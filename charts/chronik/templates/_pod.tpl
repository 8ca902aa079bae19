{{/* The parts that the nodes and the hooks share. */}}

{{/* OpenShift assigns the ids, and refuses the image's. A release whose pods it has admitted with them keeps them. */}}
{{- define "chronik.podSecurityContext" -}}
{{- $context := deepCopy (.Values.podSecurityContext | default dict) -}}
{{- if and (.Capabilities.APIVersions.Has "security.openshift.io/v1") (ne (toJson (.Values.openShift).assignsIds) "false") -}}
{{- $live := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "chronik.name" .) -}}
{{- $isAdmitted := and (dig "status" "replicas" 0 $live) (dig "spec" "template" "spec" "securityContext" "runAsUser" 0 $live) -}}
{{- range list "runAsUser" "runAsGroup" "fsGroup" -}}
{{- if and (not $isAdmitted) (eq (int (get $context .)) 10001) }}{{ $_ := unset $context . }}{{ end -}}
{{- end -}}
{{- end -}}
{{- toYaml $context -}}
{{- end -}}

{{- define "chronik.podSettings" -}}
automountServiceAccountToken: false
# A Service named chronik or kafka would add variables that look like settings.
enableServiceLinks: false
securityContext: {{- include "chronik.podSecurityContext" . | nindent 2 }}
{{- range list "imagePullSecrets" "nodeSelector" "tolerations" "priorityClassName" }}
{{- if get $.Values . }}
{{ . }}: {{ get $.Values . | toJson }}
{{- end }}
{{- end }}
{{- end -}}

{{- define "chronik.containerSettings" -}}
image: {{ printf "%s:%s" .Values.image.repository (include "chronik.text" (.Values.image.tag | default .Chart.AppVersion)) | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext: {{- toYaml .Values.securityContext | nindent 2 }}
terminationMessagePolicy: FallbackToLogsOnError
{{- end -}}

{{- define "chronik.securityEnv" -}}
- {name: CHRONIK_COMMAND_CONFIG, value: /tmp/admin.properties}
{{- if .Values.auth.enabled }}
- {name: CHRONIK_CLUSTER_SECRET_FILE, value: /etc/chronik/auth/cluster-secret}
- {name: CHRONIK_ADMIN_PASSWORD_FILE, value: /etc/chronik/auth/admin-password}
- {name: CHRONIK_METRICS_TOKEN_FILE, value: /etc/chronik/auth/metrics-token}
{{- end }}
{{- if .Values.tls.existingSecret }}
- {name: CHRONIK_TLS_CERT, value: /etc/chronik/tls/tls.crt}
- {name: CHRONIK_TLS_KEY, value: /etc/chronik/tls/tls.key}
{{- end }}
{{- end -}}

{{- define "chronik.volumeMounts" -}}
- {name: tmp, mountPath: /tmp}
- {name: chart, mountPath: /etc/chronik/chart, readOnly: true}
{{- if .Values.auth.enabled }}
- {name: auth, mountPath: /etc/chronik/auth, readOnly: true}
{{- end }}
{{- if .Values.tls.existingSecret }}
- {name: tls, mountPath: /etc/chronik/tls, readOnly: true}
{{- end }}
{{- end -}}

{{/* Takes the root context as `root`, and `optional`: whether the pod starts if the objects do not exist. */}}
{{- define "chronik.volumes" -}}
- name: tmp
  emptyDir: {medium: Memory, sizeLimit: 16Mi}
- name: chart
  configMap: {name: {{ include "chronik.name" .root }}, optional: {{ .optional }}}
{{- if .root.Values.auth.enabled }}
- name: auth
  secret: {secretName: {{ include "chronik.secretName" .root | quote }}, defaultMode: 288, optional: {{ .optional }}} # 0440
{{- end }}
{{- with .root.Values.tls.existingSecret }}
- name: tls
  secret: {secretName: {{ quote . }}, defaultMode: 288, optional: {{ $.optional }}} # 0440
{{- end }}
{{- end -}}

{{/* Takes `root` and `component`. */}}
{{- define "chronik.hookPodMetadata" -}}
{{- $labels := set (include "chronik.releaseLabels" .root | fromYaml) "app.kubernetes.io/component" .component -}}
labels: {{ merge $labels (.root.Values.commonLabels | default dict) | toJson }}
{{- with .root.Values.commonAnnotations }}
annotations: {{ toJson . }}
{{- end }}
{{- end -}}

{{/* A container that runs `scripts` with the CLI. Takes `root`. It ends with `env`, so that the caller can add to it. */}}
{{- define "chronik.hookContainer" -}}
{{- $root := .root -}}
{{ include "chronik.containerSettings" $root }}
command:
  - bash
  - -c
  # Kubernetes expands $(NAME) in commands, and $$ stands for $.
  - |
    {{- range prepend .scripts "client-properties.sh" }}
    {{- $root.Files.Get (print "files/" .) | replace "\r\n" "\n" | replace "$(" "$$(" | trim | nindent 4 }}
    {{- end }}
resources:
  requests: {cpu: 10m, memory: 64Mi}
  limits: {memory: 256Mi}
env:
  - {name: REPLICAS, value: {{ int $root.Values.replicas | quote }}}
  - name: CHRONIK_BOOTSTRAP
    value: "{{ range $id := until (int (min 3 $root.Values.replicas)) }}{{ if $id }},{{ end }}{{ include "chronik.name" $root }}-{{ $id }}.{{ include "chronik.podDomain" $root }}:9092{{ end }}"
  {{- include "chronik.securityEnv" $root | nindent 2 }}
{{- end -}}
