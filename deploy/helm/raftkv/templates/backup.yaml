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
        {{- include "raftkv.jobPod" (dict "root" . "resources" .Values.backup.resources) | nindent 8 }}
              args:
                - backup
                - --endpoints={{ $name }}:{{ .Values.service.port }}
                - --ca=/client/ca.crt
                - --cert=/client/tls.crt
                - --key=/client/tls.key
                - {{ printf "--to=%s" (.Values.backup.s3 | default "/backups") | quote }}
                - --keep={{ int .Values.backup.keep }}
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
