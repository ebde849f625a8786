{{- $name := include "steadfast.name" . }}
{{- $noImage := "No image is published yet. Build one, push it to your registry, and set image.repository and image.tag." }}
{{- /*
The members of a Raft cluster change only through its log, never through --cluster. The number of members is therefore part of the
selector, which the API server does not let anyone change. The check below only gives a clearer error, where Helm can query the server.
*/}}
{{- $members := int .Values.replicas | toString }}
{{- $selector := set (include "steadfast.selector" . | fromYaml) "steadfast/members" $members }}
{{- $installed := lookup "apps/v1" "StatefulSet" .Release.Namespace $name | dig "spec" "selector" "matchLabels" "steadfast/members" $members }}
{{- if ne $installed $members }}
{{- $problem := printf "This cluster has %s nodes, and replicas cannot be changed to %s. Nothing was changed." $installed $members }}
{{- fail (printf "%s Set replicas=%s, or restore a backup into a new release (docs/kubernetes.md)." $problem $installed) }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "steadfast.labels" . | nindent 4 }}
spec:
  replicas: {{ $members }}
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
      {{- with .Values.podAnnotations }}
      annotations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: {{ add .Values.shutdownDelaySeconds 30 }}
      securityContext:
        {{- toYaml .Values.podSecurityContext | nindent 8 }}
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
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations:
        {{- toYaml . | nindent 8 }}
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
          image: {{ printf "%s:%s" (required $noImage .Values.image.repository) (required $noImage .Values.image.tag) | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args:
            - redis-server
            {{- include "steadfast.settings" . | trim | nindent 12 }}
            - --node-id=hostname
            - --cluster={{ include "steadfast.members" . }}
            # The pod's own DNS record may be missing or outdated when the server starts.
            - --peer-bind=$(POD_IP)
            - --cluster-secret-file=/etc/steadfast/cluster/secret
            - --dir=/data
            - "--bind=* -::*"
            - --metrics-port=9121
            - "--metrics-bind=* -::*"
            # With auth.enabled, protected mode rejects remote clients if the Secret holds an empty password.
            - --protected-mode={{ ternary "yes" "no" .Values.auth.enabled }}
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
            {{- if .Values.auth.enabled }}
            - name: REDIS_PASSWORD
              valueFrom:
                secretKeyRef:
                  name: {{ include "steadfast.passwordSecret" . | quote }}
                  key: {{ include "steadfast.passwordKey" . | quote }}
            {{- end }}
          ports:
            - name: redis
              containerPort: 6379
            - name: peer
              containerPort: 7000
            - name: http
              containerPort: 9121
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
          {{- with .Values.shutdownDelaySeconds }}
          lifecycle:
            preStop:
              exec:
                command: [sleep, {{ int . | quote }}]
          {{- end }}
          resources:
            {{- toYaml .Values.resources | nindent 12 }}
          securityContext:
            {{- toYaml .Values.securityContext | nindent 12 }}
          terminationMessagePolicy: FallbackToLogsOnError
          volumeMounts:
            - name: data
              mountPath: /data
            - name: tmp
              mountPath: /tmp
            - name: cluster-secret
              mountPath: /etc/steadfast/cluster
              readOnly: true
            {{- if .Values.tls.enabled }}
            - name: tls
              mountPath: /etc/steadfast/tls
              readOnly: true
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
        {{- if .Values.tls.enabled }}
        - name: tls
          secret:
            {{- $noCertificate := "tls.enabled needs tls.existingSecret: the name of a Secret with tls.crt, tls.key and ca.crt." }}
            secretName: {{ required $noCertificate .Values.tls.existingSecret | quote }}
            defaultMode: 288 # 0440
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
            storage: {{ .Values.persistence.size }}
