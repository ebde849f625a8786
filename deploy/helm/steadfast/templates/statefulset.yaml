{{- include "steadfast.forEachShard" (list . "steadfast.statefulSet") }}
{{- define "steadfast.statefulSet" }}
{{- $name := include "steadfast.statefulSetName" . }}
{{- $selector := include "steadfast.selector" . | fromYaml }}
{{- /* The API server would reject another size too, but without a remedy. It normalizes quantities, so an annotation keeps the text. */}}
{{- $size := .Values.persistence.size }}
{{- $installed := lookup "apps/v1" "StatefulSet" .Release.Namespace $name | dig "metadata" "annotations" "steadfast/volume-size" $size }}
{{- if ne $installed $size }}
{{- $problem := printf "An upgrade alone cannot change persistence.size from %s to %s. Nothing was changed." $installed $size }}
{{- fail (printf "%s Follow \"Grow the volumes\" in docs/kubernetes.md." $problem) }}
{{- end }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "steadfast.labels" . | nindent 4 }}
  annotations:
    steadfast/volume-size: {{ $size }}
spec:
  replicas: {{ int .Values.replicas }}
  serviceName: {{ include "steadfast.headless" . }}
  # No pod is ready before its peers run, so the pods must start together. Updates still replace one pod at a time.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      {{- toYaml $selector | nindent 6 }}
  template:
    metadata:
      labels:
        {{- merge (dict) $selector .Values.podLabels | toYaml | nindent 8 }}
      annotations:
        {{- merge (dict) .Values.podAnnotations (dict "kubectl.kubernetes.io/default-container" "steadfast") | toYaml | nindent 8 }}
    spec:
      {{- include "steadfast.pod" . | nindent 6 }}
      terminationGracePeriodSeconds: {{ add .Values.shutdownDelaySeconds 30 }}
      {{- with .Values.topologySpreadConstraints }}
      topologySpreadConstraints:
        {{- range . }}
        - {{ set (deepCopy .) "labelSelector" (.labelSelector | default (dict "matchLabels" $selector)) | toJson }}
        {{- end }}
      {{- end }}
      affinity:
        podAntiAffinity:
          {{- $spreadOver := list "topology.kubernetes.io/zone" }}
          {{- if eq .Values.podAntiAffinity "required" }}
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  {{- include "steadfast.selector" . | nindent 18 }}
          {{- else }}
          {{- $spreadOver = append $spreadOver "kubernetes.io/hostname" }}
          {{- end }}
          preferredDuringSchedulingIgnoredDuringExecution:
            {{- range $spreadOver }}
            - weight: 100
              podAffinityTerm:
                topologyKey: {{ . }}
                labelSelector:
                  matchLabels:
                    {{- include "steadfast.selector" $ | nindent 20 }}
            {{- end }}
      containers:
        - name: steadfast
          {{- include "steadfast.container" . | nindent 10 }}
          {{- include "steadfast.script" (.Files.Get "scripts/run-node.sh") | nindent 10 }}
          args:
            - redis-server
            {{- include "steadfast.settings" . | trim | nindent 12 }}
            # The pod's own DNS record may be missing or outdated when the server starts.
            - --peer-bind=$(POD_IP)
            - --cluster-secret-file=/etc/steadfast/cluster/secret
            {{- with .shard }}
            - --shard={{ . }}
            - --cluster-port=16379
            - --shard-secret-file=/etc/steadfast/shard/secret
            {{- end }}
            - --dir=/data
            - "--bind=* -::*"
            - --metrics-port=9121
            - "--metrics-bind=* -::*"
            # With auth.enabled, protected mode rejects remote clients if the Secret holds an empty password.
            - --protected-mode={{ ternary "yes" "no" .Values.auth.enabled }}
            {{- if .Values.acl.existingSecret }}
            - --aclfile=/etc/steadfast/acl/users.acl
            {{- end }}
            {{- if .Values.tls.enabled }}
            - --port=0
            - --tls-port=6379
            - --tls-cluster=yes
            - --tls-auth-clients={{ .Values.tls.authClients }}
            - --tls-cert-file=/etc/steadfast/tls/tls.crt
            - --tls-key-file=/etc/steadfast/tls/tls.key
            - --tls-ca-cert-file=/etc/steadfast/tls/ca.crt
            {{- else }}
            - --port=6379
            {{- end }}
          env:
            - name: POD_IP
              valueFrom:
                fieldRef:
                  fieldPath: status.podIP
            {{- include "steadfast.scriptVariables" . | nindent 12 }}
            - name: REPLICAS
              valueFrom:
                configMapKeyRef: {name: {{ include "steadfast.name" . }}-replicas, key: replicas}
            - name: REQUESTED_REPLICAS
              valueFrom:
                configMapKeyRef: {name: {{ include "steadfast.name" . }}-requested, key: replicas, optional: true}
            {{- if .Values.auth.enabled }}
            {{- include "steadfast.passwordVariable" . | nindent 12 }}
            {{- end }}
          ports:
            - name: redis
              containerPort: 6379
            - name: peer
              containerPort: 7000
            - name: http
              containerPort: 9121
            {{- if .shard }}
            - name: cluster
              containerPort: 16379
            {{- end }}
          # There is no startup probe, because /healthz succeeds for as long as the node is loading its data.
          livenessProbe:
            httpGet:
              path: /healthz
              port: http
            {{- toYaml .Values.livenessProbe | nindent 12 }}
          readinessProbe:
            httpGet:
              path: /readyz
              port: http
            {{- toYaml .Values.readinessProbe | nindent 12 }}
          {{- include "steadfast.shutdownDelay" . | nindent 10 }}
          resources:
            {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - name: data
              mountPath: /data
            - name: cluster-secret
              mountPath: /etc/steadfast/cluster
              readOnly: true
            {{- if .shard }}
            - name: shard-secret
              mountPath: /etc/steadfast/shard
              readOnly: true
            {{- end }}
            {{- if .Values.acl.existingSecret }}
            - name: acl
              mountPath: /etc/steadfast/acl
              readOnly: true
            {{- end }}
            {{- include "steadfast.sharedMounts" . | nindent 12 }}
        {{- if .Values.backup.url }}
        - name: archiver
          {{- include "steadfast.container" . | nindent 10 }}
          {{- include "steadfast.script" (.Files.Get "scripts/run-archiver.sh") | nindent 10 }}
          args:
            - --dir=/data
            {{- $url := .Values.backup.url }}
            {{- with .shard }}
            {{- $url = printf "%s/%s" (trimSuffix "/" $url) . }}
            {{- end }}
            - {{ printf "--to=%s" $url | replace "$" "$$" | quote }}
            {{- with .Values.backup.keep }}
            - --keep={{ . }}
            {{- end }}
            - --metrics-port=9122
            - --metrics-bind=$(POD_IP)
          envFrom:
            - secretRef:
                {{- $noCredentials := "backup.url needs backup.existingSecret: the name of a Secret with the AWS_ variables." }}
                name: {{ required $noCredentials .Values.backup.existingSecret | quote }}
          env:
            - name: POD_IP
              valueFrom:
                fieldRef:
                  fieldPath: status.podIP
            {{- if .Values.auth.enabled }}
            {{- include "steadfast.passwordVariable" . | nindent 12 }}
            {{- end }}
          ports:
            - name: archiver
              containerPort: 9122
          {{- include "steadfast.shutdownDelay" . | nindent 10 }}
          resources:
            {{- $nodeLimit := pick ((.Values.resources).limits | default dict) "memory" }}
            {{- merge (dict) (.Values.backup.resources | default dict) (dict "limits" $nodeLimit) | toYaml | nindent 12 }}
          volumeMounts:
            - name: data
              mountPath: /data
              readOnly: true
            {{- include "steadfast.sharedMounts" . | nindent 12 }}
        {{- end }}
        {{- with .Values.sidecars }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      volumes:
        - name: tmp
          emptyDir: {}
        - name: cluster-secret
          secret:
            secretName: {{ include "steadfast.clusterSecret" . | quote }}
            defaultMode: 288 # 0440
            items:
              - key: {{ include "steadfast.clusterSecretKey" . | quote }}
                path: secret
        {{- if .shard }}
        - name: shard-secret
          secret:
            secretName: {{ include "steadfast.shardSecret" . | quote }}
            defaultMode: 288 # 0440
            items:
              - key: {{ include "steadfast.shardSecretKey" . | quote }}
                path: secret
        {{- end }}
        {{- if .Values.tls.enabled }}
        {{- include "steadfast.tlsVolume" . | nindent 8 }}
        {{- end }}
        {{- with .Values.acl.existingSecret }}
        - name: acl
          secret:
            secretName: {{ quote . }}
            defaultMode: 288 # 0440
            items:
              - key: {{ quote $.Values.acl.existingSecretKey }}
                path: users.acl
        {{- end }}
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ $size }}
{{- end }}
