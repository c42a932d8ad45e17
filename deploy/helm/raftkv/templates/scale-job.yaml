{{- $name := include "raftkv.name" . }}
# The Job records in a ConfigMap that the members have changed.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}-scale
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "raftkv.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-upgrade,pre-rollback
    helm.sh/hook-weight: "-3"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}-scale
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "raftkv.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-upgrade,pre-rollback
    helm.sh/hook-weight: "-3"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
rules:
  - { apiGroups: [""], resources: [configmaps], verbs: [create] }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}-scale
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "raftkv.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-upgrade,pre-rollback
    helm.sh/hook-weight: "-2"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}-scale }
subjects:
  - { kind: ServiceAccount, name: {{ $name }}-scale, namespace: {{ .Release.Namespace | quote }} }
---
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
      serviceAccountName: {{ $name }}-scale
      volumes:
        - name: client
          secret: { secretName: {{ $name }}-client, defaultMode: 288, optional: true }
        - name: sizes
          configMap: { name: {{ $name }}-replicas, optional: true }
