{{/* The names of the shards as a JSON array, which is empty without shards. Fails if another value does not work with shards. */}}
{{- define "steadfast.shards" -}}
{{- $count := int .Values.shards -}}
{{- if and $count (ne .Values.service.type "ClusterIP") -}}
{{- $problem := "Clients of shards connect to the pods, whose names resolve only inside Kubernetes. Nothing was changed." -}}
{{- fail (printf "%s Set service.type to ClusterIP." $problem) -}}
{{- end -}}
{{- slice (splitList "" "abcdefghijklmnopqrstuvwxyz") 0 $count | toJson -}}
{{- end -}}

{{/*
Takes a list of the root context and the name of a template. Renders the template once for each shard, with the shard's name in `.shard`.
Without shards, it renders the template once, and `.shard` is empty.
*/}}
{{- define "steadfast.forEachShard" -}}
{{- $root := first . -}}
{{- range include "steadfast.shards" $root | fromJsonArray | default (list "") }}
{{ include (last $) (dict "shard" . "Values" $root.Values "Release" $root.Release "Chart" $root.Chart "Files" $root.Files) }}
{{- end }}
{{- end -}}

{{/* The installed `replicas` and `shards` as a JSON object. It is empty if Helm cannot query the API server, or if the release is new. */}}
{{- define "steadfast.recorded" -}}
{{ lookup "v1" "ConfigMap" .Release.Namespace (printf "%s-replicas" (include "steadfast.name" .)) | dig "data" dict | toJson }}
{{- end -}}
