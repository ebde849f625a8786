{{/*
A generated Secret keeps its value across upgrades, and outlives the release as the volumes do. `helm template` cannot look the old value
up and generates a new one. The Secret is immutable, so that the API server rejects such a value.
*/}}
{{- $generated := dict }}
{{- if not .Values.clusterSecret.existingSecret }}
{{- range include "steadfast.shards" . | fromJsonArray | default (list "") }}
{{- $shard := dict "shard" . "Values" $.Values "Release" $.Release }}
{{- $_ := set $generated (include "steadfast.clusterSecret" $shard) (include "steadfast.clusterSecretKey" $shard) }}
{{- end }}
{{- end }}
{{- if and .Values.shards (not (.Values.shardSecret).existingSecret) }}
{{- $_ := set $generated (include "steadfast.shardSecret" .) (include "steadfast.shardSecretKey" .) }}
{{- end }}
{{- if and .Values.auth.enabled (not .Values.auth.existingSecret) }}
{{- $_ := set $generated (include "steadfast.passwordSecret" .) (include "steadfast.passwordKey" .) }}
{{- end }}
{{- range $name, $key := $generated }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- include "steadfast.labels" $ | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
type: Opaque
immutable: true
data:
  {{ $key }}: {{ lookup "v1" "Secret" $.Release.Namespace $name | dig "data" $key (randAlphaNum 48 | b64enc) | quote }}
{{- end }}
