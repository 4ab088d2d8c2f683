# Gives each pod its name. Nodes must find each other before any of them serves.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "nokv.name" . }}-nodes
  namespace: {{ .Release.Namespace }}
  labels: {{- include "nokv.labels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "nokv.selector" . | nindent 4 }}
  ports:
    - {name: nokv, port: 20160, targetPort: nokv}
    - {name: metrics, port: 9090, targetPort: metrics}
{{- $isSeparate := include "nokv.separatesPorts" . }}
{{- if $isSeparate }}
---
# For administrators and native clients: reaches only the pods that are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "nokv.name" . }}-native
  namespace: {{ .Release.Namespace }}
  labels: {{- include "nokv.labels" . | nindent 4 }}
spec:
  selector: {{- include "nokv.selector" . | nindent 4 }}
  ports:
    - {name: nokv, port: 20160, targetPort: nokv}
{{- end }}
{{- if or .Values.redis.enabled (not $isSeparate) }}
---
# For applications: reaches only the pods that are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "nokv.name" . }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "nokv.labels" . | nindent 4 }}
spec:
  selector: {{- include "nokv.selector" . | nindent 4 }}
  ports:
    {{- if not $isSeparate }}
    - {name: nokv, port: 20160, targetPort: nokv}
    {{- end }}
    {{- if .Values.redis.enabled }}
    - {name: redis, port: 6380, targetPort: redis}
    {{- end }}
{{- end }}
