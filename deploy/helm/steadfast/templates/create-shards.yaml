{{- if .Values.shards }}
{{- $name := include "steadfast.name" . }}
{{- /*
An upgrade runs the Job only if it has not succeeded for these pods and shards, because it would have to wait for the whole rolling update.
The Job of an earlier installation is older than the Service.
*/}}
{{- $job := lookup "batch/v1" "Job" .Release.Namespace (printf "%s-create" $name) }}
{{- $installedAt := lookup "v1" "Service" .Release.Namespace $name | dig "metadata" "creationTimestamp" "" }}
{{- $hasSameShards := eq (dig "metadata" "annotations" "steadfast/shards" "0" $job | int) (int .Values.shards) }}
{{- $hasSucceeded := and $hasSameShards (dig "status" "succeeded" 0 $job) (ge $job.metadata.creationTimestamp $installedAt) }}
{{- $grows := gt (int .Values.replicas) (int (include "steadfast.recorded" . | fromJson).replicas) }}
# Assigns or rebalances the slots. A pod is ready without slots, so this hook also works with --wait.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-create
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "steadfast.labels" . | nindent 4 }}
  annotations:
    steadfast/shards: {{ int .Values.shards | quote }}
    helm.sh/hook: post-install{{ if or (not $hasSucceeded) $grows }},post-upgrade{{ end }}
    helm.sh/hook-delete-policy: before-hook-creation
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  template:
    {{- include "steadfast.jobPod" . | nindent 4 }}
      containers:
        - name: create
          {{- include "steadfast.container" . | nindent 10 }}
          {{- include "steadfast.script" (.Files.Get "scripts/create-shards.sh") | nindent 10 }}
          args:
            {{- include "steadfast.forEachShard" (list . "steadfast.createArgument") | trim | nindent 12 }}
          env:
            - name: REPLICAS
              value: {{ int .Values.replicas | quote }}
            - name: TLS_OPTIONS
              value: {{ include "steadfast.tlsOptions" . | quote }}
            {{- if .Values.auth.enabled }}
            {{- include "steadfast.passwordVariable" . | nindent 12 }}
            {{- end }}
          {{- include "steadfast.jobResources" . }}
{{- end }}
{{- define "steadfast.createArgument" -}}
- {{ .shard }}={{ include "steadfast.statefulSetName" . }}-0.{{ include "steadfast.podDomain" . }}:6379
{{- end }}
