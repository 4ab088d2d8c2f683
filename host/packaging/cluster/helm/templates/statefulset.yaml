{{- $hasPassword := and .Values.redis.enabled .Values.redis.passwordSecretName -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "nokv.name" . }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "nokv.labels" . | nindent 4 }}
spec:
  serviceName: {{ include "nokv.name" . }}-nodes
  replicas: {{ .Values.nodes }}
  # No pod is ready before a majority runs. Updates still replace one pod at a time.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- include "nokv.selector" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "nokv.selector" . | nindent 8 }}
      annotations:
        # A node reads its file only at the start.
        checksum/config: {{ include "nokv.file" . | sha256sum }}
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      {{- include "nokv.pod" . | nindent 6 }}
      terminationGracePeriodSeconds: 120
      {{- if .Values.spread }}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{- include "nokv.selector" . | nindent 18 }}
      {{- end }}
      containers:
        - name: nokv
          {{- include "nokv.container" . | nindent 10 }}
          # No store id: a volume keeps its id, and a pod with an empty volume gets a new one.
          command:
            - nokv
            - serve
            - --config=/etc/nokv/config/node.toml
            - --advertise=$(POD_NAME).{{ include "nokv.domain" . }}
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            {{- include "nokv.env" . | nindent 12 }}
          ports:
            - {name: nokv, containerPort: 20160}
            - {name: metrics, containerPort: 9090}
            {{- if .Values.redis.enabled }}
            - {name: redis, containerPort: 6380}
            {{- end }}
          # A node listens after it has replayed its log.
          startupProbe:
            tcpSocket: {port: nokv}
            periodSeconds: 2
            failureThreshold: 900
          # Independent of the other nodes: a restart does not bring a majority back.
          livenessProbe:
            tcpSocket: {port: nokv}
            periodSeconds: 10
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /ready, port: metrics}
            periodSeconds: 5
            timeoutSeconds: 4
          resources:
            requests: {cpu: {{ .Values.cpu | quote }}, memory: {{ .Values.memory | quote }}}
            limits: {memory: {{ .Values.memory | quote }}}
          volumeMounts:
            - {name: data, mountPath: /var/lib/nokv}
            - {name: config, mountPath: /etc/nokv/config, readOnly: true}
            {{- if .Values.tls.enabled }}
            - {name: tls, mountPath: /etc/nokv/tls, readOnly: true}
            {{- end }}
            {{- if $hasPassword }}
            - {name: redis, mountPath: /etc/nokv/redis, readOnly: true}
            {{- end }}
      volumes:
        - name: config
          configMap:
            name: {{ include "nokv.name" . }}
        {{- if .Values.tls.enabled }}
        {{- include "nokv.tlsVolume" . | nindent 8 }}
        {{- end }}
        {{- if $hasPassword }}
        - name: redis
          secret:
            secretName: {{ .Values.redis.passwordSecretName }}
            defaultMode: 288 # 0440
            items:
              - {key: password, path: password}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ . | quote }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.storage.size | quote }}
