# With three replicas per region, any two nodes may hold a majority of one, however many nodes there are.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "nokv.name" . }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "nokv.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "nokv.selector" . | nindent 6 }}
