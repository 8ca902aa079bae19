apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "chronik.name" $ }}
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- include "chronik.labels" $ | nindent 4 }}
data:
  replicas: {{ int .Values.replicas | quote }}
  chronik.toml: {{ include "chronik.config" . | trim | toJson }}
  {{- include "chronik.scripts" . | indent 2 }}
