{{- define "nokv.initSpec" }}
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
          # `init` fails if the cluster exists, as in an upgrade, or a new installation on old volumes.
          command: [sh, -c, "until nokv cluster init || nokv cluster status; do sleep 2; done"]
          env:
            # All nodes, so that `init` founds nothing while any of them has data or does not answer.
            - name: NOKV_CLUSTER
              value: {{ include "nokv.addresses" . | quote }}
            {{- include "nokv.tlsEnv" . | nindent 12 }}
          resources:
            requests: {cpu: 50m, memory: 64Mi}
            limits: {memory: 128Mi}
          {{- if .Values.tls.enabled }}
          volumeMounts:
            - {name: tls, mountPath: /etc/nokv/tls, readOnly: true}
      volumes: {{- include "nokv.tlsVolume" . | nindent 8 }}
          {{- end }}
{{- end }}
{{- if .Values.init.enabled }}
# Upgrades have it too, because the installation may have failed before it ran. It is not a hook: `helm install --wait`
# would run that too late.
apiVersion: batch/v1
kind: Job
metadata:
  # A job is immutable, so another spec needs another name.
  name: {{ include "nokv.name" . }}-init-{{ include "nokv.initSpec" . | sha256sum | trunc 7 }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "nokv.labels" . | nindent 4 }}
spec:
{{- include "nokv.initSpec" . }}
{{- end }}
