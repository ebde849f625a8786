{{/* The fields that the nodes' pods share with those of the Jobs. */}}
{{- define "steadfast.pod" -}}
automountServiceAccountToken: false
enableServiceLinks: false
securityContext:
  {{- toYaml .Values.podSecurityContext | nindent 2 }}
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- with .Values.priorityClassName }}
priorityClassName: {{ quote . }}
{{- end }}
{{- with .Values.nodeSelector }}
nodeSelector:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.tolerations }}
tolerations:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- end -}}

{{/* The pod template of a Job, up to the list of its containers. */}}
{{- define "steadfast.jobPod" -}}
metadata:
  labels:
    {{- merge (include "steadfast.jobSelector" . | fromYaml) .Values.podLabels | toYaml | nindent 4 }}
  {{- with .Values.podAnnotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  {{- include "steadfast.pod" . | nindent 2 }}
  restartPolicy: Never
  terminationGracePeriodSeconds: 1
{{- end -}}

{{/* The end of the pod template of a Job: the resources and the mounts of its container, and its volumes. */}}
{{- define "steadfast.jobResources" }}
          resources:
            requests: {cpu: 10m, memory: 64Mi}
            limits: {cpu: 500m, memory: 64Mi}
      {{- if .Values.tls.enabled }}
          volumeMounts:
            - {name: tls, mountPath: /etc/steadfast/tls, readOnly: true}
      volumes:
        {{- include "steadfast.tlsVolume" . | nindent 8 }}
      {{- end }}
{{- end -}}

{{/* The fields that all containers of the chart share. */}}
{{- define "steadfast.container" -}}
{{- $noImage := "No image is published yet. Build one, push it to your registry, and set image.repository and image.tag." -}}
image: {{ printf "%s:%s" (required $noImage .Values.image.repository) (required $noImage .Values.image.tag) | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext:
  {{- toYaml .Values.securityContext | nindent 2 }}
terminationMessagePolicy: FallbackToLogsOnError
{{- end -}}

{{/* A `command` that runs the given shell script. The kubelet expands `$` unless it is doubled. */}}
{{- define "steadfast.script" -}}
command:
  {{- list "sh" "-c" (replace "$" "$$" .) "sh" | toYaml | nindent 2 }}
{{- end -}}

{{/* The options with which the tools connect to a node from a container of the chart. */}}
{{- define "steadfast.tlsOptions" -}}
{{- if .Values.tls.enabled -}}
--tls --cacert /etc/steadfast/tls/ca.crt --cert /etc/steadfast/tls/tls.crt --key /etc/steadfast/tls/tls.key
{{- end -}}
{{- end -}}

{{/* The variables that the scripts share. JOIN_SECONDS is twice the time for which Kubernetes caches DNS records by default. */}}
{{- define "steadfast.scriptVariables" -}}
- name: STATEFUL_SET
  value: {{ include "steadfast.statefulSetName" . | quote }}
- name: POD_DOMAIN
  value: {{ include "steadfast.podDomain" . }}
- name: JOIN_SECONDS
  value: "60"
- name: TLS_OPTIONS
  value: {{ include "steadfast.tlsOptions" . | quote }}
{{- end -}}

{{/* The variable with the password. */}}
{{- define "steadfast.passwordVariable" -}}
- name: REDIS_PASSWORD
  valueFrom:
    secretKeyRef:
      name: {{ include "steadfast.passwordSecret" . | quote }}
      key: {{ include "steadfast.passwordKey" . | quote }}
{{- end -}}

{{/* The volume with the certificates. */}}
{{- define "steadfast.tlsVolume" -}}
{{- $noCertificate := "tls.enabled needs tls.existingSecret: the name of a Secret with tls.crt, tls.key and ca.crt." -}}
- name: tls
  secret:
    secretName: {{ required $noCertificate .Values.tls.existingSecret | quote }}
    defaultMode: 288 # 0440
{{- end -}}

{{/* The mounts that the node shares with its archiver. */}}
{{- define "steadfast.sharedMounts" -}}
- name: tmp
  mountPath: /tmp
{{- if .Values.tls.enabled }}
- name: tls
  mountPath: /etc/steadfast/tls
  readOnly: true
{{- end }}
{{- with .Values.extraVolumeMounts }}
{{ toYaml . }}
{{- end }}
{{- end -}}

{{/* Keeps a container running while its pod leaves the client Service. */}}
{{- define "steadfast.shutdownDelay" -}}
{{- with .Values.shutdownDelaySeconds -}}
lifecycle:
  preStop:
    exec:
      command: [sleep, {{ int . | quote }}]
{{- end -}}
{{- end -}}
