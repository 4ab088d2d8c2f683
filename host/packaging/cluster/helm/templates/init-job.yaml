{{- if and .Values.init.enabled .Release.IsInstall }}
# Not a post-install hook: `helm install --wait` runs those after the pods are ready, which needs this job.
apiVersion: batch/v1
kind: Job
metadata:
  # A job is immutable, and `helm template` always renders it: other values must give it another name.
  name: {{ include "nokv.name" . }}-init-{{ toJson (list .Values .Chart.Version .Chart.AppVersion) | sha256sum | trunc 7 }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "nokv.labels" . | nindent 4 }}
spec:
  template:
    metadata:
      labels:
        {{- include "nokv.release" . | nindent 8 }}
        app.kubernetes.io/component: init
    spec:
      {{- include "nokv.pod" . | nindent 6 }}
      restartPolicy: OnFailure
      containers:
        - name: init
          {{- include "nokv.container" . | nindent 10 }}
          # `init` fails if the cluster exists, as after a new installation on old volumes.
          command: [sh, -c, "until nokv cluster init || nokv cluster status; do sleep 2; done"]
          env: {{- include "nokv.env" . | nindent 12 }}
          resources:
            requests: {cpu: 50m, memory: 64Mi}
            limits: {memory: 128Mi}
          {{- if .Values.tls.enabled }}
          volumeMounts:
            - {name: tls, mountPath: /etc/nokv/tls, readOnly: true}
      volumes: {{- include "nokv.tlsVolume" . | nindent 8 }}
          {{- end }}
{{- end }}
