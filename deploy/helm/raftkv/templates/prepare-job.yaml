{{- $name := include "raftkv.name" . }}
{{- $creates := eq .Values.certificates.source "job" }}
# This Job creates the objects that must live as long as the volumes, so they are not part of the release.
# It also runs before an upgrade, which may follow a failed installation or the deletion of a Secret.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}-prepare
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "raftkv.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-weight: "-6"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}-prepare
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "raftkv.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-weight: "-6"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
rules:
  - { apiGroups: [""], resources: [configmaps], verbs: [create] }
  {{- if $creates }}
  - { apiGroups: [""], resources: [secrets], verbs: [create] }
  - { apiGroups: [""], resources: [secrets], verbs: [get], resourceNames: [{{ $name }}-ca, {{ $name }}-client, {{ $name }}-issuer] }
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}-prepare
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "raftkv.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-weight: "-5"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}-prepare }
subjects:
  - { kind: ServiceAccount, name: {{ $name }}-prepare, namespace: {{ .Release.Namespace | quote }} }
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-prepare
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "raftkv.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-weight: "-4"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 1
  template:
    {{- include "raftkv.jobPod" . | nindent 4 }}
          args:
            - kubernetes
            - prepare
            - --name={{ $name }}
            - --replicas={{ .Values.replicas }}
            {{- if $creates }}
            - --certificates
            {{- end }}
            {{- if lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
            - --installed
            {{- end }}
      serviceAccountName: {{ $name }}-prepare
