{{- $name := include "steadfast.name" . }}
{{- $replicas := int .Values.replicas }}
{{- /* 0 if Helm cannot query the API server, or if the release is new. */}}
{{- $installed := lookup "v1" "ConfigMap" .Release.Namespace (printf "%s-replicas" $name) | dig "data" "replicas" "0" | int }}
{{- if and .Release.IsInstall (lt $replicas $installed) (lookup "v1" "PersistentVolumeClaim" .Release.Namespace (printf "data-%s-0" $name)) }}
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
---
# Removes nodes before their pods are deleted. New pods add themselves: with --wait, a hook would run only after they are ready.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-shrink
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "steadfast.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-rollback{{ if or (not $installed) (lt $replicas $installed) }},pre-upgrade{{ end }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  # Less than Helm's default timeout, so that a pod that starts late removes no node after Helm has given up.
  activeDeadlineSeconds: 280
  template:
    metadata:
      labels:
        {{- merge (include "steadfast.shrinkSelector" . | fromYaml) .Values.podLabels | toYaml | nindent 8 }}
      {{- with .Values.podAnnotations }}
      annotations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      {{- include "steadfast.pod" . | nindent 6 }}
      restartPolicy: Never
      terminationGracePeriodSeconds: 1
      containers:
        - name: shrink
          {{- include "steadfast.container" . | nindent 10 }}
          {{- include "steadfast.script" (.Files.Get "scripts/shrink.sh") | nindent 10 }}
          env:
            {{- include "steadfast.scriptVariables" . | nindent 12 }}
            - name: REQUESTED_REPLICAS
              value: {{ quote $replicas }}
            # The references are optional, because the hook runs before the objects of this revision exist.
            - name: REPLICAS
              valueFrom:
                configMapKeyRef: {name: {{ $name }}-replicas, key: replicas, optional: true}
            {{- if .Values.auth.enabled }}
            {{- include "steadfast.passwordVariable" . | nindent 12 }}
                  optional: true
            {{- end }}
          resources:
            requests: {cpu: 10m, memory: 64Mi}
            limits: {cpu: 500m, memory: 64Mi}
      {{- if .Values.tls.enabled }}
          volumeMounts:
            - {name: tls, mountPath: /etc/steadfast/tls, readOnly: true}
      volumes:
        {{- include "steadfast.tlsVolume" . | nindent 8 }}
      {{- end }}
