{{/* The name of the client Service. Kubernetes appends 11 characters to the name of a StatefulSet in a label of at most 63. */}}
{{- define "steadfast.name" -}}
{{- $derived := ternary .Release.Name (printf "%s-steadfast" .Release.Name) (contains "steadfast" .Release.Name) -}}
{{- $name := .Values.fullnameOverride | default $derived -}}
{{- $max := ternary 52 50 (empty .Values.shards) -}}
{{- if gt (len $name) $max -}}
{{- fail (printf "The name %s is longer than %d characters. Nothing was changed. Shorten the release name or set fullnameOverride." $name $max) -}}
{{- end -}}
{{- $name -}}
{{- end -}}

{{/* The name of the StatefulSet, and the start of the names of the other objects that each shard has. */}}
{{- define "steadfast.statefulSetName" -}}
{{ include "steadfast.name" . }}{{ with .shard }}-{{ . }}{{ end }}
{{- end -}}

{{/* The name of the headless Service. */}}
{{- define "steadfast.headless" -}}
{{ include "steadfast.statefulSetName" . }}-headless
{{- end -}}

{{/* The DNS domain in which each pod has its name. */}}
{{- define "steadfast.podDomain" -}}
{{ include "steadfast.headless" . }}.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end -}}

{{/* The name of the Secret that holds the password. */}}
{{- define "steadfast.passwordSecret" -}}
{{ .Values.auth.existingSecret | default (printf "%s-password" (include "steadfast.name" .)) }}
{{- end -}}

{{/* The key of the password in its Secret. */}}
{{- define "steadfast.passwordKey" -}}
{{ if .Values.auth.existingSecret }}{{ .Values.auth.existingSecretKey }}{{ else }}password{{ end }}
{{- end -}}

{{/* The name of the Secret that holds the cluster secret. */}}
{{- define "steadfast.clusterSecret" -}}
{{ .Values.clusterSecret.existingSecret | default (printf "%s-cluster-secret" (include "steadfast.statefulSetName" .)) }}
{{- end -}}

{{/* The key of the cluster secret in its Secret. Each shard has its own, so that no node can join another shard. */}}
{{- define "steadfast.clusterSecretKey" -}}
{{ if .Values.clusterSecret.existingSecret }}{{ .Values.clusterSecret.existingSecretKey }}{{ with .shard }}-{{ . }}{{ end }}
{{- else }}cluster-secret{{ end }}
{{- end -}}

{{/* The name of the Secret that holds the shard secret. With --reuse-values, the values of an older release have no shardSecret. */}}
{{- define "steadfast.shardSecret" -}}
{{ (.Values.shardSecret).existingSecret | default (printf "%s-shard-secret" (include "steadfast.name" .)) }}
{{- end -}}

{{/* The key of the shard secret in its Secret. */}}
{{- define "steadfast.shardSecretKey" -}}
{{ if (.Values.shardSecret).existingSecret }}{{ .Values.shardSecret.existingSecretKey }}{{ else }}shard-secret{{ end }}
{{- end -}}

{{/* The labels that select the nodes' pods: those of `.shard` if it is set, and otherwise all of this release. */}}
{{- define "steadfast.selector" -}}
app.kubernetes.io/name: steadfast
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- with .shard }}
steadfast/shard: {{ quote . }}
{{- end }}
{{- end -}}

{{/* The labels of the Jobs' pods. The Services and the disruption budgets must not select them. */}}
{{- define "steadfast.jobSelector" -}}
app.kubernetes.io/name: steadfast-{{ if .Values.shards }}job{{ else }}shrink{{ end }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end -}}

{{/* The labels of every object that Helm creates. */}}
{{- define "steadfast.labels" -}}
{{ include "steadfast.selector" . }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" }}
{{- end -}}
