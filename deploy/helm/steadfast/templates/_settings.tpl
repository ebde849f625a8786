{{/*
The entries of `config` as list items of a container's `args`. The server parses an argument that contains a space as a line of redis.conf.
YAML reads `yes` and `no` as booleans, Helm would print a large number with an exponent, and the kubelet expands `$` unless it is doubled.
*/}}
{{- define "steadfast.settings" -}}
{{- $managed := list "node-id" "cluster" "join" "peer-bind" "cluster-secret-file" "dir" "bind" "port" "protected-mode" "requirepass" -}}
{{- $managed = concat $managed (list "metrics-port" "metrics-bind" "daemonize" "tls-port" "tls-cluster" "tls-auth-clients") -}}
{{- $managed = concat $managed (list "tls-cert-file" "tls-key-file" "tls-ca-cert-file" "aclfile" "shard" "shard-secret-file") -}}
{{- if .shard }}
{{- $managed = concat $managed (list "cluster-port" "cluster-enabled" "announce" "cluster-announce-hostname" "cluster-announce-tls-port") -}}
{{- range list "cluster" "replica" "slave" }}
{{- $managed = concat $managed (list (printf "%s-announce-ip" .) (printf "%s-announce-port" .)) -}}
{{- end }}
{{- end }}
{{- range $name, $values := .Values.config }}
{{- if has $name $managed }}
{{- fail (printf "The chart controls the setting %s. Nothing was changed. Remove config.%s, and see values.yaml for alternatives." $name $name) }}
{{- end }}
{{- if and $.shard (hasPrefix "sentinel-" $name) }}
{{- fail (printf "Sentinel clients do not work with shards. Nothing was changed. Remove config.%s, and use cluster clients." $name) }}
{{- end }}
{{- range $value := ternary $values (list $values) (kindIs "slice" $values) }}
{{- if kindIs "bool" $value }}
{{- $value = ternary "yes" "no" $value }}
{{- else if not (kindIs "string" $value) }}
{{- $value = int64 $value | toString }}
{{- end }}
{{- if and (eq $name "user") (regexMatch "\\s['\"]?>" $value) }}
{{- fail "A password in config.user would be visible in the pod's specification. Nothing was changed. Put the users into a Secret (see values.yaml)." }}
{{- end }}
- {{ printf "--%s %s" $name ($value | default "\"\"") | replace "$" "$$" | quote }}
{{- end }}
{{- end }}
{{- end -}}
