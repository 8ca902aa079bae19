{{- /* The hook does not run in a rollback, which must not fail because an earlier revision has fewer partitions. */}}
{{- $values := .Values.provisioning | default dict }}
{{- if or $values.topics $values.users $values.acls $values.quotas }}
{{- if and $values.acls (eq (include "chronik.securityMode" .) "off") (not (contains "authorizer.class.name" (include "chronik.config" .))) }}
{{- fail "provisioning.acls would not be enforced; set auth.enabled=true, or remove them with --set-json provisioning.acls=[]" }}
{{- end }}
{{- range $values.topics }}
{{- if gt (int (.replicas | default .replicationFactor)) (int $.Values.replicas) }}
{{- fail (printf "the topic %s in provisioning.topics has more replicas than the cluster has nodes; lower its replicas" .name) }}
{{- end }}
{{- end }}
{{- $users := list }}
{{- range $index, $user := $values.users }}
{{- $users = append $users (set (omit $user "passwordSecret") "passwordFile" (printf "/etc/chronik/passwords/%d" $index)) }}
{{- end }}
apiVersion: v1
kind: ConfigMap
{{ include "chronik.metadata" (dict "root" $ "suffix" "-provisioning") }}
data:
  resources.yaml: |
    {{- set (pick $values "topics" "acls" "quotas") "users" $users | toYaml | nindent 4 }}
---
apiVersion: batch/v1
kind: Job
{{ include "chronik.metadata" (dict "root" $ "suffix" "-provisioning" "annotations" (dict "helm.sh/hook" "post-install,post-upgrade" "helm.sh/hook-delete-policy" "before-hook-creation")) }}
spec:
  backoffLimit: 0
  ttlSecondsAfterFinished: 86400
  template:
    metadata: {{- include "chronik.hookPodMetadata" (dict "root" $ "component" "provisioning") | nindent 6 }}
    spec:
      restartPolicy: Never
      {{- include "chronik.podSettings" . | nindent 6 }}
      containers:
        - name: provisioning
          {{- include "chronik.hookContainer" (dict "root" $ "scripts" (list "provision.sh")) | nindent 10 }}
            - {name: WAIT_SECONDS, value: {{ $values.waitSeconds | default 1800 | int | quote }}}
          volumeMounts:
            {{- include "chronik.volumeMounts" . | nindent 12 }}
            - {name: provisioning, mountPath: /etc/chronik/provisioning, readOnly: true}
            {{- if $users }}
            - {name: passwords, mountPath: /etc/chronik/passwords, readOnly: true}
            {{- end }}
      volumes:
        {{- include "chronik.volumes" (dict "root" . "optional" false) | nindent 8 }}
        - name: provisioning
          configMap: {name: {{ include "chronik.name" . }}-provisioning}
        {{- if $users }}
        - name: passwords
          projected:
            defaultMode: 288 # 0440
            sources:
              {{- range $index, $user := $values.users }}
              - secret:
                  name: {{ quote .passwordSecret.name }}
                  items: [{key: {{ .passwordSecret.key | default "password" | quote }}, path: {{ quote $index }}}]
              {{- end }}
        {{- end }}
{{- end }}
