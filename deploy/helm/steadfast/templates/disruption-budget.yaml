{{- include "steadfast.forEachShard" (list . "steadfast.disruptionBudget") }}
{{- define "steadfast.disruptionBudget" }}
---
# Evicts one pod at a time. The default policy for unready pods is kept: it does not let an eviction restart a node that is waiting for a
# majority.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "steadfast.statefulSetName" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "steadfast.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "steadfast.selector" . | nindent 6 }}
{{- end }}
