{{- if and .Values.tls.existingSecret (not .Values.auth.enabled) }}
{{- fail "with TLS, the nodes need the cluster secret to connect to each other; set auth.enabled=true, or remove tls.existingSecret" }}
{{- end }}
{{- if and .Values.auth.enabled (not .Values.auth.existingSecret) }}
{{- $existing := (lookup "v1" "Secret" .Release.Namespace (include "chronik.secretName" .)).data | default dict }}
apiVersion: v1
kind: Secret
# The volumes outlive the release, and their clients need the same password.
{{ include "chronik.metadata" (dict "root" $ "suffix" "-auth" "annotations" (dict "helm.sh/resource-policy" "keep")) }}
type: Opaque
# Rendering without cluster access generates other values each time. Kubernetes must reject those, because nodes with
# different secrets cannot connect to each other.
immutable: true
data:
  {{- range list "cluster-secret" "admin-password" "metrics-token" }}
  {{ . }}: {{ get $existing . | default (randAlphaNum 43 | b64enc) | quote }}
  {{- end }}
{{- end }}
