apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "nokv.name" . }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "nokv.labels" . | nindent 4 }}
data:
  node.toml: |
    {{- include "nokv.file" . | nindent 4 }}
