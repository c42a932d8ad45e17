{{- if .Values.backup.enabled }}
{{- $name := include "raftkv.name" . }}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ $name }}-backup
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "raftkv.labels" . | nindent 4 }}
spec:
  schedule: {{ .Values.backup.schedule | quote }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 2
      template:
        {{- include "raftkv.jobPod" . | nindent 8 }}
              args:
                - backup
                - --endpoints={{ $name }}:{{ .Values.service.port }}
                - --ca=/client/ca.crt
                - --cert=/client/tls.crt
                - --key=/client/tls.key
                - {{ printf "--to=%s" (.Values.backup.s3 | default "/backups") | quote }}
                - --keep={{ int .Values.backup.keep }}
              {{- with .Values.backup.environmentSecret }}
              envFrom:
                - secretRef: { name: {{ . | quote }} }
              {{- end }}
              volumeMounts:
                - { name: client, mountPath: /client, readOnly: true }
                {{- if .Values.backup.claimName }}
                - { name: backups, mountPath: /backups }
                {{- end }}
          automountServiceAccountToken: false
          volumes:
            - name: client
              secret: { secretName: {{ $name }}-client, defaultMode: 288 }
            {{- with .Values.backup.claimName }}
            - name: backups
              persistentVolumeClaim: { claimName: {{ . | quote }} }
            {{- end }}
{{- end }}
