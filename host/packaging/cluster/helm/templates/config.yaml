apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "nokv.name" . }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "nokv.labels" . | nindent 4 }}
data:
  node.toml: |
    {{- include "nokv.file" . | nindent 4 }}
  addresses: {{ include "nokv.addresses" . | quote }}
  ready.sh: |
    {{- .Files.Get "ready.sh" | trim | nindent 4 }}
