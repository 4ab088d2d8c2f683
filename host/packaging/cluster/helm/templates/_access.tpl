{{/* Not empty if the Redis port has TLS, and its clients may or must present a certificate. */}}
{{- define "nokv.verifiesRedisClients" -}}
{{- $who := dig "tls-auth-clients" "yes" (default dict .Values.redis.settings) | toString | lower -}}
{{- $hasTls := dig "redis_tls" (and .Values.redis.tls .Values.tls.enabled) (default dict .Values.config) -}}
{{- if and .Values.redis.enabled $hasTls (not (has $who (list "no" "false"))) -}}
yes
{{- end -}}
{{- end -}}

{{/* The name of the Secret with the CA of applications. Empty if the pods need none. */}}
{{- define "nokv.redisCaSecret" -}}
{{- if and .Values.redis.enabled .Values.redis.caSecretName -}}
{{- .Values.redis.caSecretName -}}
{{- else if and (include "nokv.verifiesRedisClients" .) (not (hasKey (default dict .Values.redis.settings) "tls-ca-cert-file")) -}}
{{- include "nokv.tlsSecret" . -}}
{{- end -}}
{{- end -}}

{{/* What the rules of one Redis user demand: "off", "nopass" or "password". Later rules override earlier ones. */}}
{{- define "nokv.login" -}}
{{- $isOn := false -}}
{{- $login := "off" -}}
{{- range . -}}
{{- if has . (list "on" "off" "reset") -}}
{{- $isOn = eq . "on" -}}
{{- end -}}
{{- if eq . "nopass" -}}
{{- $login = "nopass" -}}
{{- else if has . (list "reset" "resetpass") -}}
{{- $login = "off" -}}
{{- else if regexMatch "^[>#]" . -}}
{{- $login = "password" -}}
{{- end -}}
{{- end -}}
{{- ternary $login "off" $isOn -}}
{{- end -}}

{{/* Fails if a node would refuse its file, or leave a port open unasked. Takes the file's keys and Redis settings. */}}
{{- define "nokv.checkAccess" -}}
{{- $values := .root.Values -}}
{{- if not (or $values.tls.enabled .keys.insecure) -}}
{{- fail "without TLS, whoever reaches a pod can read and destroy all data, whatever password Redis has: set tls.enabled=true, or accept that with config.insecure=true" -}}
{{- end -}}

{{- if .keys.redis_addr -}}
{{- $hasPassword := or .keys.redis_password_file .settings.requirepass -}}
{{- $logins := dict "default" (ternary "password" "nopass" (not (empty $hasPassword))) -}}
{{- $users := default list .settings.user -}}
{{- range ternary (list $users) $users (kindIs "string" $users) -}}
{{- $words := regexFindAll "[^\\s\"']+" . -1 -}}
{{- $_ := set $logins (first $words) (include "nokv.login" (rest $words | join " " | lower | splitList " ")) -}}
{{- end -}}
{{- if and $hasPassword (ne $logins.default "password") -}}
{{- fail "the user default in redis.settings.user conflicts with the Redis password: remove that user, or redis.passwordSecretName and redis.settings.requirepass" -}}
{{- end -}}

{{- /* Only the node can judge the users in other files. */ -}}
{{- $isOpen := and (has "nopass" (values $logins)) (not .settings.aclfile) (not .settings.include) -}}
{{- $fix := "set redis.passwordSecretName, or give every user in redis.settings.user a password, and add \"default off\"" -}}
{{- if and $isOpen .keys.tokens -}}
{{- fail (print "Redis clients without a password would bypass the tokens: " $fix) -}}
{{- end -}}
{{- $who := dig "tls-auth-clients" "yes" .settings | toString | lower -}}
{{- if and $isOpen $values.tls.enabled (not (and .keys.redis_tls (has $who (list "yes" "true")))) -}}
{{- $isProtected := has (dig "protected-mode" "yes" .settings | toString | lower) (list "yes" "true") -}}
{{- if or $isProtected (not .keys.insecure) -}}
{{- fail (print "the Redis port would admit clients without a certificate or a password: " $fix "; or accept that with config.insecure=true and redis.settings.protected-mode=no") -}}
{{- end -}}
{{- end -}}

{{- if not (or .keys.insecure .keys.tokens) -}}
{{- $isSameKey := and (eq (include "nokv.redisCaSecret" .root) (include "nokv.tlsSecret" .root)) (eq (toString $values.redis.ca) $values.tls.ca) -}}
{{- $isSameFile := eq (dig "tls-ca-cert-file" "/etc/nokv/tls/ca.pem" .settings) "/etc/nokv/tls/ca.pem" -}}
{{- if and .keys.redis_tls (not (has $who (list "no" "false"))) (or $isSameKey $isSameFile) -}}
{{- fail "an application's certificate would open the native port: name the CA of `nokv cluster certs DIR --app NAME` in redis.caSecretName and redis.ca, or set tokens.secretName" -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* Fails if the default CA of applications is missing, or would lock out the applications of an older release. */}}
{{- define "nokv.checkRedisCa" -}}
{{- $secret := include "nokv.redisCaSecret" . -}}
{{- if and $secret (not .Values.redis.caSecretName) -}}
{{- $running := dig "data" "node.toml" "" (lookup "v1" "ConfigMap" .Release.Namespace (include "nokv.name" .)) -}}
{{- if and (contains "redis_tls = true" $running) (not (regexMatch "(?m)^(tls-ca-cert-file =|tls-auth-clients = (false|\"no\"))" $running)) -}}
{{- fail "this release's applications have certificates from the cluster's CA: give them new ones from `nokv cluster certs DIR --app NAME`, and set redis.caSecretName to a Secret with redis-ca.pem" -}}
{{- end -}}
{{- $key := default "redis-ca.pem" .Values.redis.ca -}}
{{- $data := (lookup "v1" "Secret" .Release.Namespace $secret).data -}}
{{- if and $data (not (hasKey $data $key)) -}}
{{- fail (printf "the Secret %s has no %s: add that of `nokv cluster certs DIR --app NAME`, or set redis.caSecretName" $secret $key) -}}
{{- end -}}
{{- end -}}
{{- end -}}
