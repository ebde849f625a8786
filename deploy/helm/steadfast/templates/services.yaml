# Sends clients to the pods that are ready. It omits the HTTP port, which serves unauthenticated metrics.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "steadfast.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "steadfast.labels" . | nindent 4 }}
    app.kubernetes.io/component: clients
  {{- with .Values.service.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  selector:
    {{- include "steadfast.selector" . | nindent 4 }}
  ports:
    - name: redis
      port: {{ .Values.service.port }}
      targetPort: redis
{{- include "steadfast.forEachShard" (list . "steadfast.headlessService") }}
{{- define "steadfast.headlessService" }}
---
# Gives each pod a DNS name. A pod needs its name before it is ready, because it becomes ready only after its peers have reached it.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "steadfast.headless" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "steadfast.labels" . | nindent 4 }}
    app.kubernetes.io/component: headless
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "steadfast.selector" . | nindent 4 }}
  ports:
    - name: redis
      port: 6379
      targetPort: redis
    - name: peer
      port: 7000
      targetPort: peer
    - name: http
      port: 9121
      targetPort: http
    {{- if .Values.backup.url }}
    - name: archiver
      port: 9122
      targetPort: archiver
    {{- end }}
{{- end }}
