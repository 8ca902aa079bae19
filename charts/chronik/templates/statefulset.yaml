{{- /* Nothing in the pod template may depend on `replicas`: scaling must not restart pods. */}}
{{- define "chronik.podTemplate" }}
    metadata:
      labels: {{- merge (include "chronik.selector" . | fromYaml) .Values.podLabels (.Values.commonLabels | default dict) (include "chronik.identityLabels" . | fromYaml) | toYaml | nindent 8 }}
      annotations:
        checksum/config: {{ print (include "chronik.config" .) (include "chronik.scripts" .) | sha256sum | quote }}
        {{- with merge (dict) (.Values.podAnnotations | default dict) (.Values.commonAnnotations | default dict) }}{{ toYaml . | nindent 8 }}{{ end }}
    spec:
      serviceAccountName: {{ include "chronik.serviceAccount" . | quote }}
      {{- include "chronik.podSettings" . | nindent 6 }}
      terminationGracePeriodSeconds: {{ add (include "chronik.maxWaitSeconds" .) 30 }}
      {{- /* Not a second spread constraint: the scheduler ignores all soft ones on a machine that lacks one of their keys. */}}
      affinity:
        {{- with .Values.affinity }}{{ toYaml . | nindent 8 }}{{ end }}
        {{- if not (hasKey (.Values.affinity | default dict) "podAntiAffinity") }}
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {{- include "chronik.selector" . | nindent 20 }}
        {{- end }}
      topologySpreadConstraints:
        {{- with .Values.topologySpreadConstraints }}
        {{- toYaml . | nindent 8 }}
        {{- else }}
        - topologyKey: {{ quote .Values.rack.nodeLabel }}
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{- include "chronik.selector" $ | nindent 14 }}
        {{- end }}
      {{- if or .Values.rack.enabled .Values.extraInitContainers }}
      initContainers:
        {{- with .Values.extraInitContainers }}{{ toYaml . | nindent 8 }}{{ end }}
      {{- end }}
      {{- if .Values.rack.enabled }}
        - name: read-rack
          {{- include "chronik.containerSettings" . | nindent 10 }}
          command: [bash, /etc/chronik/chart/read-rack.sh, $(NODE_NAME), {{ quote .Values.rack.nodeLabel }}]
          env:
            - {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
          resources: {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - {name: tmp, mountPath: /tmp}
            - {name: chart, mountPath: /etc/chronik/chart, readOnly: true}
            - {name: api-access, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true}
      {{- end }}
      containers:
        - name: chronik
          {{- include "chronik.containerSettings" . | nindent 10 }}
          command: [bash, /etc/chronik/chart/start.sh]
          env:
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: POD_DOMAIN, value: {{ include "chronik.podDomain" . }}}
            - {name: CLUSTER_NAME, value: {{ include "chronik.name" . | quote }}}
            - {name: CHRONIK_CONFIG, value: /etc/chronik/chart/chronik.toml}
            - {name: CHRONIK_DATA_DIR, value: /var/lib/chronik/data}
            - {name: CHRONIK_HTTP_PORT, value: "9644"}
            {{- with include "chronik.schemaRegistryPort" . }}
            - {name: CHRONIK_SCHEMA_REGISTRY_PORT, value: {{ quote . }}}
            {{- end }}
            - {name: CHRONIK_BOOTSTRAP, value: "$(POD_NAME).$(POD_DOMAIN):9092"}
            {{- include "chronik.nodeSecurityEnv" . | nindent 12 }}
            {{- with .Values.external }}
            {{- if .enabled }}
            {{- if .host }}
            - {name: EXTERNAL_HOST, value: {{ quote .host }}}
            {{- else }}
            - {name: EXTERNAL_HOST, valueFrom: {fieldRef: {fieldPath: status.hostIP}}}
            {{- end }}
            {{- if eq .type "NodePort" }}
            - {name: EXTERNAL_FIRST_PORT, value: {{ int .firstNodePort | quote }}}
            {{- else }}
            - {name: EXTERNAL_PORT, value: {{ int .port | quote }}}
            {{- end }}
            {{- end }}
            {{- end }}
            {{- with include "chronik.remoteStorageEnv" . | trim }}{{ nindent 12 . }}{{ end }}
            {{- with .Values.extraEnv }}{{ toYaml . | nindent 12 }}{{ end }}
          {{- with (.Values.remoteStorage).existingSecret }}
          envFrom:
            - secretRef: {name: {{ quote . }}}
          {{- end }}
          ports:
            - {name: kafka, containerPort: 9092}
            - {name: raft, containerPort: 9093}
            - {name: http, containerPort: 9644}
            {{- with include "chronik.schemaRegistryPort" . }}
            - {name: schema-registry, containerPort: {{ . }}}
            {{- end }}
            {{- if .Values.external.enabled }}
            - {name: external, containerPort: 9094}
            {{- end }}
          # The pod is not ready, and a rolling update does not continue, until its replicas are in sync. Filling an
          # empty volume can take days. This is not the readiness probe because every node that receives a reassigned
          # partition is out of sync, which would leave the bootstrap Service without endpoints during scaling.
          startupProbe:
            httpGet: {path: /health/in-sync, port: http}
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 302400 # A week.
          readinessProbe:
            httpGet: {path: /health/ready, port: http}
            periodSeconds: 2
            timeoutSeconds: 5
          livenessProbe:
            httpGet: {path: /health/live, port: http}
            periodSeconds: 10
            timeoutSeconds: 15
            # A node that hangs does not wait for other pods.
            terminationGracePeriodSeconds: 30
          {{- with .Values.shutdown.waitSeconds }}
          lifecycle:
            preStop:
              exec:
                command: [bash, /etc/chronik/chart/pre-stop.sh, {{ int . | quote }}, {{ include "chronik.maxWaitSeconds" $ | quote }}]
          {{- end }}
          resources: {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/chronik}
            {{- include "chronik.volumeMounts" . | nindent 12 }}
            {{- if (.Values.singleSignOn).existingSecret }}
            - {name: oidc, mountPath: /etc/chronik/oidc, readOnly: true}
            {{- end }}
            {{- with .Values.extraVolumeMounts }}{{ toYaml . | nindent 12 }}{{ end }}
        {{- with .Values.extraContainers }}{{ toYaml . | nindent 8 }}{{ end }}
      volumes:
        {{- if not (include "chronik.isPersistent" .) }}
        - {name: data, emptyDir: {}}
        {{- end }}
        {{- include "chronik.volumes" (dict "root" . "optional" false) | nindent 8 }}
        {{- if .Values.rack.enabled }}
        - name: api-access
          projected:
            sources:
              - serviceAccountToken: {path: token, expirationSeconds: 600}
              - configMap: {name: kube-root-ca.crt}
        {{- end }}
        {{- with (.Values.singleSignOn).existingSecret }}
        - name: oidc
          secret: {secretName: {{ quote . }}, defaultMode: 288} # 0440
        {{- end }}
        {{- with .Values.extraVolumes }}{{ toYaml . | nindent 8 }}{{ end }}
{{- end -}}

apiVersion: apps/v1
kind: StatefulSet
{{ include "chronik.metadata" (dict "root" $ "annotations" (dict "checksum/pods" (include "chronik.podsChecksum" .))) }}
spec:
  replicas: {{ int .Values.replicas }}
  serviceName: {{ include "chronik.name" . }}-headless
  # A node becomes ready only once a majority runs.
  podManagementPolicy: Parallel
  updateStrategy: {{ include "chronik.updateStrategy" . }}
  selector:
    matchLabels: {{- include "chronik.selector" . | nindent 6 }}
  template: {{- include "chronik.podTemplate" . }}
  {{- if include "chronik.isPersistent" . }}
  {{- /* This is immutable, so it has no labels that an upgrade could change. */}}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ quote .Values.persistence.size }}}
  {{- end }}
