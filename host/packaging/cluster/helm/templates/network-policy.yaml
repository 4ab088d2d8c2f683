{{- if include "nokv.separatesPorts" . }}
{{- $network := default dict .Values.network }}
{{- $own := list (dict "podSelector" (dict "matchLabels" (include "nokv.release" . | fromYaml))) }}
# Has an effect only if the cluster's network plugin enforces policies.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "nokv.name" . }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "nokv.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "nokv.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: 20160}]
      from: {{ concat $own (default list $network.nativeFrom) | toJson }}
    # The readiness probe asks the other pods.
    - ports: [{port: 9090}]
      {{- with $network.metricsFrom }}
      from: {{ concat $own . | toJson }}
      {{- end }}
    {{- if .Values.redis.enabled }}
    - ports: [{port: 6380}]
      {{- with $network.redisFrom }}
      from: {{ toJson . }}
      {{- end }}
    {{- end }}
{{- end }}
