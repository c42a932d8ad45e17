{{/*
A Job that runs as a hook, with its own service account, up to its `spec`. It takes:
  root    the root context
  step    the suffix of the names
  events  the hooks of Helm; Argo CD runs those for an installation and for an upgrade in every sync
  weight  the weight of the Job; the two weights below it are used too
  rules   the rules of the Role
*/}}
{{- define "raftkv.hook" -}}
{{- $name := printf "%s-%s" (include "raftkv.name" .root) .step -}}
apiVersion: v1
kind: ServiceAccount
{{ include "raftkv.hookMetadata" (merge (dict "weight" (sub .weight 2)) .) }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
{{ include "raftkv.hookMetadata" (merge (dict "weight" (sub .weight 2)) .) }}
rules:
  {{- .rules | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
{{ include "raftkv.hookMetadata" (merge (dict "weight" (sub .weight 1)) .) }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }} }
subjects:
  - { kind: ServiceAccount, name: {{ $name }}, namespace: {{ .root.Release.Namespace | quote }} }
---
apiVersion: batch/v1
kind: Job
{{ include "raftkv.hookMetadata" . }}
    helm.sh/hook-output-log-policy: hook-failed
{{- end }}

{{- define "raftkv.hookMetadata" -}}
metadata:
  name: {{ include "raftkv.name" .root }}-{{ .step }}
  namespace: {{ .root.Release.Namespace | quote }}
  labels:
    {{- include "raftkv.labels" .root | nindent 4 }}
  annotations:
    helm.sh/hook: {{ .events }}
    helm.sh/hook-weight: {{ .weight | quote }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
{{- end }}

{{/* A Job that runs `raftkv kubernetes prepare`. It takes the arguments of raftkv.hook, except the rules. */}}
{{- define "raftkv.prepare" -}}
{{- $name := include "raftkv.name" .root }}
{{- include "raftkv.hook" (merge (dict "rules" (include "raftkv.prepareRules" .root)) .) }}
spec:
  backoffLimit: 1
  template:
    {{- include "raftkv.jobPod" (dict "root" .root "resources" .root.Values.hookResources) | nindent 4 }}
          args:
            - kubernetes
            - prepare
            - --name={{ $name }}
            - --replicas={{ .root.Values.replicas }}
            {{- if eq .root.Values.certificates.source "job" }}
            - --certificates
            {{- end }}
          # An older image ignores a variable, whereas it would refuse an option.
          env:
            - { name: RAFTKV_CHART_VOLUMES, value: "true" }
      serviceAccountName: {{ $name }}-{{ .step }}
{{- end }}

{{- define "raftkv.prepareRules" -}}
{{- $name := include "raftkv.name" . -}}
- { apiGroups: [""], resources: [configmaps], verbs: [create] }
- { apiGroups: [""], resources: [configmaps], verbs: [get, patch], resourceNames: [{{ $name }}-founders, {{ $name }}-scaled] }
- { apiGroups: [""], resources: [pods], verbs: [get], resourceNames: [{{ range until 7 }}{{ $name }}-{{ . }}, {{ end }}] }
- apiGroups: [""]
  resources: [persistentvolumeclaims]
  verbs: [get, patch]
  resourceNames: [{{ range until 7 }}data-{{ $name }}-{{ . }}, {{ end }}]
{{- if eq .Values.certificates.source "job" }}
- { apiGroups: [""], resources: [secrets], verbs: [create] }
- { apiGroups: [""], resources: [secrets], verbs: [get, patch], resourceNames: [{{ $name }}-ca, {{ $name }}-client, {{ $name }}-issuer] }
{{- end }}
{{- end }}

{{- define "raftkv.scaleRules" -}}
{{- $name := include "raftkv.name" . -}}
- { apiGroups: [""], resources: [configmaps], verbs: [create] }
- { apiGroups: [""], resources: [services], verbs: [get, patch], resourceNames: [{{ $name | quote }}] }
- { apiGroups: [apps], resources: [statefulsets], verbs: [get], resourceNames: [{{ $name | quote }}] }
{{- end }}
