{{- $external := .Values.external }}
{{- if $external.enabled }}
{{- if and (eq $external.type "LoadBalancer") (not (contains "{id}" $external.host)) }}
{{- fail "external.type is LoadBalancer, so each node needs its own host name; set external.host to a name with {id}, such as kafka-{id}.example.com" }}
{{- end }}
{{- range $id := until (int .Values.replicas) }}
---
apiVersion: v1
kind: Service
{{ include "chronik.metadata" (dict "root" $ "suffix" (printf "-%d-external" $id) "annotations" ($external.annotations | default dict | toJson | replace "{id}" (toString $id) | fromJson)) }}
spec:
  type: {{ $external.type }}
  # A node leads partitions before all its replicas are in sync.
  publishNotReadyAddresses: true
  {{- if or (eq $external.type "LoadBalancer") (not $external.host) }}
  # Keeps the client's address, for ACLs and connection limits.
  externalTrafficPolicy: Local
  {{- end }}
  {{- if and (eq $external.type "LoadBalancer") $external.loadBalancerSourceRanges }}
  loadBalancerSourceRanges: {{ toJson $external.loadBalancerSourceRanges }}
  {{- end }}
  selector:
    {{- include "chronik.selector" $ | nindent 4 }}
    statefulset.kubernetes.io/pod-name: {{ include "chronik.name" $ }}-{{ $id }}
  ports:
    - name: external
      port: {{ int $external.port }}
      targetPort: 9094
      {{- if eq $external.type "NodePort" }}
      nodePort: {{ add $external.firstNodePort $id }}
      {{- end }}
{{- end }}
{{- end }}
