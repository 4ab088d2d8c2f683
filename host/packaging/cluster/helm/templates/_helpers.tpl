{{/* The name of the StatefulSet. A revision hash is appended to it in a label, which has at most 63 characters. */}}
{{- define "nokv.name" -}}
{{- ternary .Release.Name (printf "%s-nokv" .Release.Name) (contains "nokv" .Release.Name) | trunc 50 | trimSuffix "-" -}}
{{- end -}}

{{- define "nokv.release" -}}
app.kubernetes.io/name: nokv
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end -}}

{{/* Selects the nodes, and not the pod of the init job. */}}
{{- define "nokv.selector" -}}
{{ include "nokv.release" . }}
app.kubernetes.io/component: node
{{- end -}}

{{- define "nokv.labels" -}}
{{ include "nokv.release" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end -}}

{{/* What follows a pod's name in its address. */}}
{{- define "nokv.domain" -}}
{{ include "nokv.name" . }}-nodes.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}:20160
{{- end -}}

{{/* The addresses of all nodes, separated by commas. */}}
{{- define "nokv.addresses" -}}
{{- range $ordinal := until (int .Values.nodes) -}}
{{ if $ordinal }},{{ end }}{{ include "nokv.name" $ }}-{{ $ordinal }}.{{ include "nokv.domain" $ }}
{{- end -}}
{{- end -}}

{{/* Not empty if the native port has its own Service and a NetworkPolicy. An upgrade locks no client out unasked. */}}
{{- define "nokv.separatesPorts" -}}
{{- $chosen := (default dict .Values.network).separatePorts -}}
{{- if kindIs "bool" $chosen -}}
{{- ternary "yes" "" $chosen -}}
{{- else if .Values.redis.enabled -}}
{{- $answer := "yes" -}}
{{- if .Release.IsUpgrade -}}
{{- range dig "spec" "ports" list (lookup "v1" "Service" .Release.Namespace (include "nokv.name" .)) -}}
{{- if eq .name "nokv" -}}
{{- $answer = "" -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- $answer -}}
{{- end -}}
{{- end -}}

{{/* The keys and values of a map as TOML. Helm reads every number as a float, which JSON prints without a fraction. */}}
{{- define "nokv.toml" -}}
{{- range $key, $value := . }}
{{ $key }} = {{ toRawJson $value }}
{{- end }}
{{- end -}}

{{- define "nokv.file" -}}
{{- $host := .Values.listenHost -}}
{{- $keys := dict "workdir" "/var/lib/nokv/data" "addr" (printf "%s:20160" $host) "log" "info" -}}
{{- $_ := set $keys "join" (splitList "," (include "nokv.addresses" .)) -}}
{{- $_ = set $keys "metrics_addr" (printf "%s:9090" $host) -}}
{{- $_ = set $keys "metrics_allow_remote" true -}}
{{- $tokens := default dict .Values.tokens -}}
{{- if $tokens.secretName -}}
{{- if not .Values.tls.enabled -}}
{{- fail "tokens.secretName needs tls.enabled" -}}
{{- end -}}
{{- $_ = set $keys "tokens" "/etc/nokv/tokens/tokens.txt" -}}
{{- if $tokens.requireClientCert -}}
{{- $_ = set $keys "require_client_cert" true -}}
{{- end -}}
{{- end -}}
{{- $settings := deepCopy (default dict .Values.redis.settings) -}}
{{- with .Values.redis -}}
{{- if .enabled -}}
{{- if and .caSecretName (not (and .tls $.Values.tls.enabled)) -}}
{{- fail "redis.caSecretName needs redis.tls and tls.enabled" -}}
{{- end -}}
{{- if include "nokv.redisCaSecret" $ -}}
{{- $_ = set $settings "tls-ca-cert-file" "/etc/nokv/redis-ca/redis-ca.pem" -}}
{{- end -}}
{{- $_ = set $keys "redis_addr" (printf "%s:6380" $host) -}}
{{- $_ = set $keys "redis_tls" (and .tls $.Values.tls.enabled) -}}
{{- if .passwordSecretName -}}
{{- $_ = set $keys "redis_password_file" "/etc/nokv/redis/password" -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- $keys = mergeOverwrite $keys .Values.config -}}
{{- include "nokv.checkAccess" (dict "root" . "keys" $keys "settings" (ternary $settings dict .Values.redis.enabled)) -}}
{{- include "nokv.toml" $keys | trim }}
{{- if and .Values.redis.enabled $settings }}

[redis]
{{- include "nokv.toml" $settings }}
{{- end }}
{{- end -}}

{{/* What the pods of the nodes and of the init job have in common. */}}
{{- define "nokv.pod" -}}
automountServiceAccountToken: false
enableServiceLinks: false
securityContext:
  runAsNonRoot: true
  runAsUser: 999
  runAsGroup: 999
  fsGroup: 999
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault
imagePullSecrets: {{ toJson .Values.image.pullSecrets }}
nodeSelector: {{ toJson .Values.nodeSelector }}
tolerations: {{ toJson .Values.tolerations }}
{{- end -}}

{{- define "nokv.container" -}}
image: {{ printf "%s:%s" .Values.image.repository (toString (default .Chart.AppVersion .Values.image.tag)) | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]
{{- end -}}

{{/* With these variables and NOKV_CLUSTER, `kubectl exec POD -- nokv cluster status` needs no flags. */}}
{{- define "nokv.tlsEnv" -}}
{{- if .Values.tls.enabled -}}
- name: NOKV_CLUSTER_CA
  value: /etc/nokv/tls/ca.pem
- name: NOKV_CLUSTER_CERT
  value: /etc/nokv/tls/node.pem
- name: NOKV_CLUSTER_KEY
  value: /etc/nokv/tls/node.key
{{- end }}
{{- end -}}

{{- define "nokv.tlsSecret" -}}
{{- default (printf "%s-tls" (include "nokv.name" .)) .Values.tls.secretName -}}
{{- end -}}

{{/* Only these three keys are mounted, even if the Secret also has the CA's private key. */}}
{{- define "nokv.tlsVolume" -}}
- name: tls
  secret:
    secretName: {{ include "nokv.tlsSecret" . }}
    defaultMode: 288 # 0440
    items:
      - {key: {{ .Values.tls.ca | quote }}, path: ca.pem}
      - {key: {{ .Values.tls.cert | quote }}, path: node.pem}
      - {key: {{ .Values.tls.key | quote }}, path: node.key}
{{- end -}}
