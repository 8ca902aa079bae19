apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ include "chronik.name" $ }}
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- include "chronik.labels" $ | nindent 4 }}
  {{- with (.Values.serviceAccount).annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
automountServiceAccountToken: false
{{- if .Values.rack.enabled }}
{{- $role := printf "%s:%s:read-nodes" .Release.Namespace (include "chronik.name" .) | quote }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $role }}
  labels:
    {{- include "chronik.labels" $ | nindent 4 }}
rules:
  - {apiGroups: [""], resources: [nodes], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ $role }}
  labels:
    {{- include "chronik.labels" $ | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ $role }}}
subjects:
  - {kind: ServiceAccount, name: {{ include "chronik.name" $ }}, namespace: {{ quote .Release.Namespace }}}
{{- end }}
