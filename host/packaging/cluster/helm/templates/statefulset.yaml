{{- $hasPassword := and .Values.redis.enabled .Values.redis.passwordSecretName -}}
{{- $redisCaSecret := include "nokv.redisCaSecret" . -}}
{{- include "nokv.checkRedisCa" . -}}
{{- $tokens := default dict .Values.tokens -}}
{{- /* Nothing in the pod template may depend on the number of nodes, or scaling would restart every pod. */ -}}
{{- $unscaled := dict "Release" .Release "Values" (set (deepCopy .Values) "nodes" 1) -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "nokv.name" . }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "nokv.labels" . | nindent 4 }}
spec:
  serviceName: {{ include "nokv.name" . }}-nodes
  replicas: {{ .Values.nodes }}
  # No pod serves before a majority runs. Updates still replace one pod at a time.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- include "nokv.selector" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "nokv.selector" . | nindent 8 }}
      annotations:
        # A node reads its file only at the start. It needs the list of nodes only until it has joined.
        checksum/config: {{ include "nokv.file" $unscaled | sha256sum }}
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
          # No node id: a volume keeps its id, and a pod with an empty volume gets a new one.
          command:
            - nokv
            - serve
            - --config=/etc/nokv/config/node.toml
            - --advertise=$(POD_NAME).{{ include "nokv.domain" . }}
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - name: NOKV_CLUSTER
              valueFrom:
                configMapKeyRef: {name: {{ include "nokv.name" . }}, key: addresses}
            {{- include "nokv.tlsEnv" . | nindent 12 }}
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
            exec:
              command:
                - bash
                - /etc/nokv/config/ready.sh
                - {{ trimAll "[]" .Values.listenHost | quote }}
                - /etc/nokv/config/addresses
            periodSeconds: 5
            # The script watches an outage for 30 seconds. Otherwise it ends at once.
            timeoutSeconds: 45
          # Kubernetes removes a pod from its Service and stops it at the same time. Serve until the proxies have noticed.
          lifecycle:
            preStop:
              exec:
                command: [sleep, "10"]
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
            {{- if $redisCaSecret }}
            - {name: redis-ca, mountPath: /etc/nokv/redis-ca, readOnly: true}
            {{- end }}
            {{- if $tokens.secretName }}
            - {name: tokens, mountPath: /etc/nokv/tokens, readOnly: true}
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
        {{- if $redisCaSecret }}
        - name: redis-ca
          secret:
            secretName: {{ $redisCaSecret | quote }}
            defaultMode: 288 # 0440
            items:
              - {key: {{ default "redis-ca.pem" .Values.redis.ca | quote }}, path: redis-ca.pem}
        {{- end }}
        {{- if $tokens.secretName }}
        - name: tokens
          secret:
            secretName: {{ $tokens.secretName | quote }}
            defaultMode: 288 # 0440
            items:
              - {key: {{ default "tokens.txt" $tokens.key | quote }}, path: tokens.txt}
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
