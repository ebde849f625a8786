{{/* The name of the StatefulSet and of the client Service. Kubernetes appends 11 characters to it in a label of at most 63. */}}
{{- define "steadfast.name" -}}
{{- $derived := ternary .Release.Name (printf "%s-steadfast" .Release.Name) (contains "steadfast" .Release.Name) -}}
{{- $name := .Values.fullnameOverride | default $derived -}}
{{- if gt (len $name) 52 -}}
{{- fail (printf "The name %s is longer than 52 characters. Nothing was changed. Shorten the release name or set fullnameOverride." $name) -}}
{{- end -}}
{{- $name -}}
{{- end -}}

{{/* The name of the headless Service. */}}
{{- define "steadfast.headless" -}}
{{ include "steadfast.name" . }}-headless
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
{{ .Values.clusterSecret.existingSecret | default (printf "%s-cluster-secret" (include "steadfast.name" .)) }}
{{- end -}}

{{/* The key of the cluster secret in its Secret. */}}
{{- define "steadfast.clusterSecretKey" -}}
{{ if .Values.clusterSecret.existingSecret }}{{ .Values.clusterSecret.existingSecretKey }}{{ else }}cluster-secret{{ end }}
{{- end -}}

{{/* The labels that select the pods of this release. */}}
{{- define "steadfast.selector" -}}
app.kubernetes.io/name: steadfast
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end -}}

{{/* The labels of the pod that shrinks the cluster. The Services and the disruption budget must not select it. */}}
{{- define "steadfast.shrinkSelector" -}}
app.kubernetes.io/name: steadfast-shrink
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end -}}

{{/* The labels of every object that Helm creates. */}}
{{- define "steadfast.labels" -}}
{{ include "steadfast.selector" . }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" }}
{{- end -}}
