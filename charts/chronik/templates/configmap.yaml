apiVersion: v1
kind: ConfigMap
{{ include "chronik.metadata" (dict "root" $) }}
data:
  replicas: {{ int .Values.replicas | quote }}
  security: {{ include "chronik.securityMode" . | quote }}
  chronik.toml: {{ include "chronik.config" . | trim | toJson }}
  {{- include "chronik.scripts" . | indent 2 }}
