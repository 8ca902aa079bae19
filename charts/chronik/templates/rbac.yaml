{{- if include "chronik.createsServiceAccount" . }}
apiVersion: v1
kind: ServiceAccount
{{ include "chronik.metadata" (dict "root" $ "name" (include "chronik.serviceAccount" .) "annotations" (.Values.serviceAccount).annotations) }}
automountServiceAccountToken: false
{{- else if .Values.serviceAccount.annotations }}
{{- fail "serviceAccount.annotations needs serviceAccount.create=true; annotate the existing account instead" }}
{{- end }}
{{- if .Values.rack.enabled }}
{{- $role := printf "%s:%s:read-nodes" .Release.Namespace (include "chronik.name" .) }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
{{ include "chronik.metadata" (dict "root" $ "name" $role "isClusterScoped" true) }}
rules:
  - {apiGroups: [""], resources: [nodes], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
{{ include "chronik.metadata" (dict "root" $ "name" $role "isClusterScoped" true) }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ quote $role }}}
subjects:
  - {kind: ServiceAccount, name: {{ include "chronik.serviceAccount" . | quote }}, namespace: {{ quote .Release.Namespace }}}
{{- end }}
