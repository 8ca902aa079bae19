{{- if .Values.serviceMonitor.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
{{ include "chronik.metadata" (dict "root" $ "labels" .Values.serviceMonitor.labels) }}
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
        # For Strimzi's dashboards. The operator adds the label namespace.
        - {action: replace, targetLabel: kubernetes_pod_name, sourceLabels: [__meta_kubernetes_pod_name]}
        - {action: replace, targetLabel: strimzi_io_cluster, replacement: {{ include "chronik.name" . | quote }}}
        - {action: replace, targetLabel: strimzi_io_name, replacement: {{ include "chronik.name" . }}-kafka}
      metricRelabelings:
        # For kafka_exporter dashboards, which expect the whole cluster from one instance.
        - action: replace
          sourceLabels: [__name__]
          regex: kafka_(brokers|broker_info|topic_partition.*|consumergroup_.*)
          targetLabel: instance
          replacement: {{ include "chronik.name" $ }}
{{- end }}
