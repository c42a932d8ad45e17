{{- if .Values.backup.enabled }}
{{- if .Values.backup.follow }}
apiVersion: apps/v1
kind: Deployment
{{- else }}
apiVersion: batch/v1
kind: CronJob
{{- end }}
metadata:
  name: {{ include "raftkv.name" . }}-backup
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "raftkv.labels" . | nindent 4 }}
spec:
  {{- if .Values.backup.follow }}
  replicas: 1
  # A second pod may be unable to mount the claim, and would continue the same backup.
  strategy: { type: Recreate }
  selector:
    matchLabels:
      {{- include "raftkv.instance" . | nindent 6 }}
      app.kubernetes.io/component: backup
  template:
    {{- include "raftkv.backupPod" . | nindent 4 }}
  {{- else }}
  schedule: {{ .Values.backup.schedule | quote }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 2
      template:
        {{- include "raftkv.backupPod" . | nindent 8 }}
  {{- end }}
{{- end }}

{{- /* The pod of the CronJob or of the Deployment. */}}
{{- define "raftkv.backupPod" -}}
{{- $name := include "raftkv.name" . }}
{{- $follows := .Values.backup.follow | default false }}
{{- $kind := ternary (dict "component" "backup" "restartPolicy" "Always") dict $follows }}
{{- include "raftkv.jobPod" (merge (dict "root" . "resources" .Values.backup.resources) $kind) }}
      args:
        - backup
        - --endpoints={{ $name }}:{{ .Values.service.port }}
        - --ca=/client/ca.crt
        - --cert=/client/tls.crt
        - --key=/client/tls.key
        - {{ printf "--to=%s" (.Values.backup.s3 | default "/backups") | quote }}
        - --keep={{ .Values.backup.keep | default (ternary 7 48 $follows) | int }}
        {{- if $follows }}
        - --follow
        {{- end }}
        {{- with .Values.backup.fullEvery }}
        - {{ printf "--full-every=%s" . | quote }}
        {{- end }}
        {{- if .Values.backup.instanceRole }}
        - --instance-role
        {{- end }}
      {{- with .Values.backup.environmentSecret }}
      envFrom:
        - secretRef: { name: {{ . | quote }} }
      {{- end }}
      volumeMounts:
        - { name: client, mountPath: /client, readOnly: true }
        {{- if .Values.backup.claimName }}
        - { name: backups, mountPath: /backups }
        {{- end }}
        {{- range .Values.backup.extraVolumeMounts }}
        - {{ toJson . }}
        {{- end }}
  {{- with .Values.backup.serviceAccountName }}
  serviceAccountName: {{ . | quote }}
  {{- end }}
  automountServiceAccountToken: false
  volumes:
    - name: client
      secret: { secretName: {{ $name }}-client, defaultMode: {{ include "raftkv.secretMode" $ }} }
    {{- with .Values.backup.claimName }}
    - name: backups
      persistentVolumeClaim: { claimName: {{ . | quote }} }
    {{- end }}
    {{- range .Values.backup.extraVolumes }}
    - {{ toJson . }}
    {{- end }}
{{- end }}
