{{- $name := include "raftkv.name" . }}
# This Job changes the members before the number of pods changes. If it fails, the upgrade stops, and
# the Job stays for its log.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-scale
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "raftkv.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-upgrade,pre-rollback
    helm.sh/hook-weight: "-1"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  template:
    {{- include "raftkv.jobPod" . | nindent 4 }}
          args:
            - kubernetes
            - scale
            - --name={{ $name }}
            - --domain={{ include "raftkv.domain" . }}
            - --replicas={{ .Values.replicas }}
            - --client=/client
            - --sizes=/sizes
          volumeMounts:
            - { name: client, mountPath: /client, readOnly: true }
            - { name: sizes, mountPath: /sizes, readOnly: true }
      automountServiceAccountToken: false
      volumes:
        - name: client
          secret: { secretName: {{ $name }}-client, defaultMode: 288, optional: true }
        - name: sizes
          configMap: { name: {{ $name }}-replicas }
