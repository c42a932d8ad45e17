{{- $name := include "raftkv.name" . }}
{{- $service := printf "%s.%s" $name .Release.Namespace }}
{{- $names := list $name $service (printf "%s.svc" $service) (printf "%s.svc.%s" $service .Values.clusterDomain) }}
# The number of pods is not in their template, so that scaling restarts no pod.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-replicas
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "raftkv.labels" . | nindent 4 }}
data:
  replicas: {{ .Values.replicas | quote }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "raftkv.labels" . | nindent 4 }}
spec:
  replicas: {{ .Values.replicas }}
  serviceName: {{ $name }}-peers
  # No pod becomes ready before a majority runs.
  podManagementPolicy: Parallel
  minReadySeconds: 5
  selector:
    matchLabels:
      {{- include "raftkv.selector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "raftkv.selector" . | nindent 8 }}
      annotations: {{ toJson .Values.podAnnotations }}
    spec:
      {{- include "raftkv.pod" . | nindent 6 }}
      {{- with .Values.serviceAccountName }}
      serviceAccountName: {{ . | quote }}
      {{- end }}
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: 60
      priorityClassName: {{ .Values.priorityClassName | quote }}
      topologySpreadConstraints: {{ toJson .Values.topologySpreadConstraints }}
      {{- $apart := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" (dict "matchLabels" (include "raftkv.selector" . | fromYaml)) }}
      affinity:
        podAntiAffinity:
          {{- if eq .Values.antiAffinity "required" }}
          requiredDuringSchedulingIgnoredDuringExecution: [{{ toJson $apart }}]
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution:
            - { weight: 100, podAffinityTerm: {{ toJson $apart }} }
          {{- end }}
      containers:
        - {{ include "raftkv.container" . | indent 10 | trim }}
          args:
            - kubernetes
            - start
            - --name={{ $name }}
            - --domain={{ include "raftkv.domain" . }}
            - --volume=/data
            - --issuer=/issuer
            - --sizes=/sizes
            {{- with .Values.restore }}
            {{- if .file }}
            - {{ printf "--restore=/backups/%s" .file | quote }}
            {{- if .identitySecret }}
            - --identity=/identity/identity
            {{- end }}
            {{- if .allowUnknown }}
            - --allow-unknown
            {{- end }}
            {{- if .markCompacted }}
            - --mark-compacted
            {{- end }}
            {{- end }}
            {{- end }}
          env:
            - name: RAFTKV_API_NAMES
              value: {{ concat $names .Values.certificates.extraNames | join "," | quote }}
            {{- range $variable, $value := .Values.settings }}
            - name: {{ $variable }}
              {{- /* Helm would print a large number with an exponent. */}}
              value: {{ kindIs "float64" $value | ternary (int64 $value) $value | quote }}
            {{- end }}
          ports:
            - { name: api, containerPort: 7420, protocol: TCP }
            - { name: quic, containerPort: 7420, protocol: UDP }
            - { name: peer, containerPort: 7421, protocol: UDP }
          # A pod may wait for its peers, replay its log or restore a backup before it opens its port.
          startupProbe:
            httpGet: { path: /livez, port: api, scheme: HTTPS }
            periodSeconds: 2
            timeoutSeconds: 6
            failureThreshold: 1800
          livenessProbe:
            httpGet: { path: /livez, port: api, scheme: HTTPS }
            timeoutSeconds: 6
            failureThreshold: 6
          readinessProbe:
            httpGet: { path: /readyz, port: api, scheme: HTTPS }
            periodSeconds: 2
            timeoutSeconds: 3
          lifecycle:
            # The Service needs a moment to stop sending new connections to this pod.
            preStop:
              sleep: { seconds: 3 }
          resources: {{ toJson .Values.resources }}
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: issuer, mountPath: /issuer, readOnly: true }
            - { name: sizes, mountPath: /sizes, readOnly: true }
            {{- if .Values.restore.file }}
            - { name: backups, mountPath: /backups, readOnly: true }
            {{- if .Values.restore.identitySecret }}
            - { name: identity, mountPath: /identity, readOnly: true }
            {{- end }}
            {{- end }}
            {{- range .Values.extraVolumeMounts }}
            - {{ toJson . }}
            {{- end }}
      volumes:
        - name: issuer
          # Without the Secret, the pod starts and explains in its log what is missing.
          secret: { secretName: {{ $name }}-issuer, defaultMode: {{ include "raftkv.secretMode" $ }}, optional: true }
        - name: sizes
          projected:
            sources:
              - configMap: { name: {{ $name }}-founders }
              - configMap: { name: {{ $name }}-replicas }
              - configMap: { name: {{ $name }}-scaled, optional: true }
        {{- if .Values.restore.file }}
        - name: backups
          persistentVolumeClaim: { claimName: {{ .Values.restore.claimName | quote }}, readOnly: true }
        {{- with .Values.restore.identitySecret }}
        - name: identity
          secret: { secretName: {{ . | quote }}, defaultMode: {{ include "raftkv.secretMode" $ }} }
        {{- end }}
        {{- end }}
        {{- range .Values.extraVolumes }}
        - {{ toJson . }}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ . | quote }}
        {{- end }}
        resources:
          requests: { storage: {{ .Values.persistence.size | quote }} }
{{- if gt (int .Values.replicas) 1 }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "raftkv.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "raftkv.selector" . | nindent 6 }}
{{- end }}
