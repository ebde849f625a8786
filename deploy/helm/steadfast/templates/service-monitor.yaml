{{- include "steadfast.forEachShard" (list . "steadfast.serviceMonitor") }}
{{- define "steadfast.serviceMonitor" }}
{{- if .Values.serviceMonitor.enabled }}
---
# Selects the headless Service, which also lists the pods that are not ready.
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "steadfast.statefulSetName" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- merge (include "steadfast.labels" . | fromYaml) .Values.serviceMonitor.labels | toYaml | nindent 4 }}
spec:
  selector:
    matchLabels:
      {{- include "steadfast.selector" . | nindent 6 }}
      app.kubernetes.io/component: headless
  endpoints:
    - port: http
      path: /metrics
      interval: {{ .Values.serviceMonitor.interval }}
      # The alert rules and the dashboard need one job for each cluster, whose name contains `steadfast`.
      relabelings:
        - targetLabel: job
          replacement: steadfast/{{ .Release.Namespace }}/{{ include "steadfast.statefulSetName" . }}
    {{- if .Values.backup.url }}
    - port: archiver
      path: /metrics
      interval: {{ .Values.serviceMonitor.interval }}
      relabelings:
        - targetLabel: job
          replacement: steadfast-backups/{{ .Release.Namespace }}/{{ include "steadfast.statefulSetName" . }}
    {{- end }}
{{- end }}
{{- end }}
