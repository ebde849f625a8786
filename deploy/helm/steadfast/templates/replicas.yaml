{{- $name := include "steadfast.name" . }}
{{- $replicas := int .Values.replicas }}
{{- $shards := int .Values.shards }}
{{- $recorded := include "steadfast.recorded" . | fromJson }}
{{- $installed := int $recorded.replicas }}
{{- $installedShards := int $recorded.shards }}
{{- if and $recorded (ne $shards $installedShards) }}
{{- $reason := "" }}
{{- if not (and $shards $installedShards) }}
{{- $reason = "the chart cannot turn shards on or off" }}
{{- else if ne $replicas $installed }}
{{- $reason = "replicas must not change at the same time" }}
{{- else if and .Release.IsInstall (lt $shards $installedShards) }}
{{- $reason = "only an upgrade can lower the number" }}
{{- end }}
{{- with $reason }}
{{- $problem := printf "Cannot change shards=%d to shards=%d: %s. Nothing was changed." $installedShards $shards . }}
{{- fail (printf "%s See \"Change the number of shards\" in docs/kubernetes.md." $problem) }}
{{- end }}
{{- end }}
{{- $claim := printf "data-%s%s-0" $name (ternary "" "-a" (empty $shards)) }}
{{- if and .Release.IsInstall (lt $replicas $installed) (lookup "v1" "PersistentVolumeClaim" .Release.Namespace $claim) }}
{{- $problem := printf "The volumes of an earlier installation belong to a cluster of %d nodes. Nothing was changed." $installed }}
{{- fail (printf "%s Install with replicas=%d, and then upgrade to %d." $problem $installed $replicas) }}
{{- end }}
# The number of pods. It is not in the pod template, so that a change restarts no pod. It outlives the release, as the volumes do.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-replicas
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "steadfast.labels" . | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
data:
  replicas: {{ quote $replicas }}
  {{- with $shards }}
  shards: {{ quote . }}
  {{- end }}
---
# The same number, but written before any node is removed, so that a removed pod does not add itself again. It cannot replace the first
# ConfigMap: after a refused change to one replica, a pod with an empty volume would form a cluster of its own.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-requested
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "steadfast.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-install,pre-upgrade,pre-rollback
    helm.sh/hook-weight: "-1"
data:
  replicas: {{ quote $replicas }}
{{- include "steadfast.forEachShard" (list . "steadfast.shrinkJob") }}
{{- define "steadfast.shrinkJob" }}
{{- $name := include "steadfast.name" . }}
{{- $replicas := int .Values.replicas }}
{{- $recorded := include "steadfast.recorded" . | fromJson }}
{{- $shrinks := or (lt $replicas (int $recorded.replicas)) (lt (int .Values.shards) (int $recorded.shards)) }}
{{- $script := .Files.Get "scripts/shrink.sh" }}
{{- if .shard }}
{{- $script = print (.Files.Get "scripts/check-shards.sh") $script }}
{{- end }}
---
# Removes nodes before their pods are deleted. New pods add themselves: with --wait, a hook would run only after they are ready.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "steadfast.statefulSetName" . }}-shrink
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "steadfast.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-rollback{{ if or (not $recorded.replicas) $shrinks }},pre-upgrade{{ end }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  # Less than Helm's default timeout, so that a pod that starts late removes no node after Helm has given up.
  activeDeadlineSeconds: 280
  template:
    {{- include "steadfast.jobPod" . | nindent 4 }}
      containers:
        - name: shrink
          {{- include "steadfast.container" . | nindent 10 }}
          {{- include "steadfast.script" $script | nindent 10 }}
          env:
            {{- include "steadfast.scriptVariables" . | nindent 12 }}
            - name: REQUESTED_REPLICAS
              value: {{ quote $replicas }}
            # The references are optional, because the hook runs before the objects of this revision exist.
            - name: REPLICAS
              valueFrom:
                configMapKeyRef: {name: {{ $name }}-replicas, key: replicas, optional: true}
            {{- if .shard }}
            - name: SHARDS
              valueFrom:
                configMapKeyRef: {name: {{ $name }}-replicas, key: shards, optional: true}
            - name: SHARD_NAME
              value: {{ quote .shard }}
            - name: REQUESTED_SHARDS
              value: {{ int .Values.shards | quote }}
            {{- end }}
            {{- if .Values.auth.enabled }}
            {{- include "steadfast.passwordVariable" . | nindent 12 }}
                  optional: true
            {{- end }}
          {{- include "steadfast.jobResources" . }}
{{- end }}
