{{- /*
An upgrade skips the hook if the live ConfigMap shows that the cluster does not shrink. Without cluster access, and in a
rollback, which uses the hooks of an earlier revision, the script makes the same check.
*/}}
{{- $live := (lookup "v1" "ConfigMap" .Release.Namespace (include "chronik.name" .)).data }}
{{- $mayShrink := or (not $live) (gt (int (default dict $live).replicas) (int .Values.replicas)) }}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "chronik.name" $ }}-scale-down
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- include "chronik.labels" $ | nindent 4 }}
  annotations:
    helm.sh/hook: {{ if $mayShrink }}pre-upgrade,{{ end }}pre-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 0
  ttlSecondsAfterFinished: 86400
  template:
    metadata:
      labels:
        {{- include "chronik.releaseLabels" . | nindent 8 }}
        app.kubernetes.io/component: scale-down
    spec:
      restartPolicy: Never
      {{- include "chronik.podSettings" . | nindent 6 }}
      containers:
        - name: scale-down
          {{- include "chronik.containerSettings" . | nindent 10 }}
          command:
            - bash
            - -c
            # Kubernetes expands $(NAME) in commands, and $$ stands for $.
            - |
              {{- print (.Files.Get "files/client-properties.sh") (.Files.Get "files/scale-down.sh") | replace "\r\n" "\n" | replace "$(" "$$(" | trim | nindent 14 }}
          env:
            - {name: REPLICAS, value: {{ int .Values.replicas | quote }}}
            - name: CHRONIK_BOOTSTRAP
              value: "{{ range $id := until (int (min 3 .Values.replicas)) }}{{ if $id }},{{ end }}{{ include "chronik.name" $ }}-{{ $id }}.{{ include "chronik.podDomain" $ }}:9092{{ end }}"
            {{- include "chronik.securityEnv" . | nindent 12 }}
          resources:
            requests: {cpu: 10m, memory: 64Mi}
            limits: {memory: 256Mi}
          volumeMounts: {{- include "chronik.volumeMounts" . | nindent 12 }}
      volumes: {{- include "chronik.volumes" (dict "root" . "optional" true) | nindent 8 }}
