{{- include "steadfast.forEachShard" (list . "steadfast.networkPolicy") }}
{{- define "steadfast.networkPolicy" }}
{{- if .Values.networkPolicy.enabled }}
---
# A rule with an empty `from` would admit everyone, so an empty list of sources gets no rule.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "steadfast.statefulSetName" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "steadfast.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      {{- include "steadfast.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: 6379}, {port: 7000}]
      from:
        - podSelector:
            matchLabels:
              {{- include "steadfast.selector" . | nindent 14 }}
    {{- if .shard }}
    - ports: [{port: 6379}, {port: 16379}]
      from:
        - podSelector:
            matchLabels:
              {{- include "steadfast.selector" (omit . "shard") | nindent 14 }}
    {{- end }}
    - ports: [{port: 6379}, {port: 9121}]
      from:
        - podSelector:
            matchLabels:
              {{- include "steadfast.jobSelector" . | nindent 14 }}
    {{- with .Values.networkPolicy.clients }}
    - ports: [{port: 6379}]
      from:
        {{- toYaml . | nindent 8 }}
    {{- end }}
    {{- with .Values.networkPolicy.monitoring }}
    - ports: [{port: 9121}, {port: 9122}]
      from:
        {{- toYaml . | nindent 8 }}
    {{- end }}
{{- end }}
{{- end }}
