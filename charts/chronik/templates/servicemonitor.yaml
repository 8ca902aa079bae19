{{- if .Values.serviceMonitor.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "chronik.name" $ }}
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- include "chronik.labels" $ | nindent 4 }}
    {{- with .Values.serviceMonitor.labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  selector:
    matchLabels:
      {{- include "chronik.releaseLabels" . | nindent 6 }}
      app.kubernetes.io/component: headless
  endpoints:
    - port: http
      path: /metrics
      interval: {{ .Values.serviceMonitor.interval }}
      {{- if .Values.auth.enabled }}
      authorization:
        credentials: {name: {{ include "chronik.secretName" . | quote }}, key: metrics-token}
      {{- end }}
      relabelings:
        - {action: replace, targetLabel: job, replacement: {{ include "chronik.job" . | quote }}}
        # A pod keeps its name when it restarts, but not its address.
        - {action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
      metricRelabelings:
        # For kafka_exporter dashboards, which expect the whole cluster from one instance.
        - action: replace
          sourceLabels: [__name__]
          regex: kafka_(brokers|broker_info|topic_partition.*|consumergroup_.*)
          targetLabel: instance
          replacement: {{ include "chronik.name" $ }}
{{- end }}
