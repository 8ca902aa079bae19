{{- /*
An upgrade skips the hook if the live ConfigMap shows that the cluster does not shrink. Without cluster access, and in a
rollback, which uses the hooks of an earlier revision, the script makes the same check.
*/}}
{{- $live := (lookup "v1" "ConfigMap" .Release.Namespace (include "chronik.name" .)).data }}
{{- $mayShrink := or (not $live) (gt (int (default dict $live).replicas) (int .Values.replicas)) }}
apiVersion: batch/v1
kind: Job
{{ include "chronik.metadata" (dict "root" $ "suffix" "-scale-down" "annotations" (dict "helm.sh/hook" (ternary "pre-upgrade,pre-rollback" "pre-rollback" $mayShrink) "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded")) }}
spec:
  backoffLimit: 0
  ttlSecondsAfterFinished: 86400
  template:
    metadata: {{- include "chronik.hookPodMetadata" (dict "root" $ "component" "scale-down") | nindent 6 }}
    spec:
      restartPolicy: Never
      {{- include "chronik.podSettings" . | nindent 6 }}
      containers:
        - name: scale-down
          {{- include "chronik.hookContainer" (dict "root" $ "scripts" (list "check-security.sh" "scale-down.sh")) | nindent 10 }}
            - {name: SECURITY_MODE, value: {{ include "chronik.securityMode" . | quote }}}
          volumeMounts: {{- include "chronik.volumeMounts" . | nindent 12 }}
      volumes: {{- include "chronik.volumes" (dict "root" . "optional" true) | nindent 8 }}
