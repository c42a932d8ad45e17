{{/* The name of the StatefulSet, and the prefix of all other names. */}}
{{- define "raftkv.name" -}}
{{ .Release.Name }}
{{- end }}

{{- define "raftkv.domain" -}}
{{ include "raftkv.name" . }}-peers.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- define "raftkv.instance" -}}
app.kubernetes.io/name: raftkv
app.kubernetes.io/instance: {{ include "raftkv.name" . | quote }}
{{- end }}

{{- define "raftkv.selector" -}}
{{ include "raftkv.instance" . }}
app.kubernetes.io/component: node
{{- end }}

{{- define "raftkv.labels" -}}
{{ include "raftkv.instance" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end }}

{{/* The part of a pod that all pods share. It meets the restricted Pod Security profile. */}}
{{- define "raftkv.pod" -}}
enableServiceLinks: false
securityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: { type: RuntimeDefault }
imagePullSecrets: {{ toJson .Values.image.pullSecrets }}
nodeSelector: {{ toJson .Values.nodeSelector }}
tolerations: {{ toJson .Values.tolerations }}
{{- end }}

{{- define "raftkv.container" -}}
name: raftkv
image: {{ printf "%s:%s" .Values.image.repository .Values.image.tag | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
{{- end }}

{{/* The pod of a Job, up to its containers. */}}
{{- define "raftkv.jobPod" -}}
metadata:
  labels:
    {{- include "raftkv.instance" . | nindent 4 }}
    app.kubernetes.io/component: job
spec:
  {{- include "raftkv.pod" . | nindent 2 }}
  restartPolicy: Never
  containers:
    - {{ include "raftkv.container" . | indent 6 | trim }}
      resources:
        requests: { cpu: 50m, memory: 64Mi }
        limits: { memory: 256Mi }
{{- end }}

{{/* Converts a quantity of memory to MiB. */}}
{{- define "raftkv.mebibytes" -}}
{{- $text := kindIs "string" . | ternary . (int64 . | toString) }}
{{- $unit := regexFind "[A-Za-z]*$" $text }}
{{- $bytes := dict "" 1 "m" 0.001 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "Ki" 1024 "Mi" 1048576 "Gi" 1073741824 "Ti" 1099511627776 }}
{{- divf (mulf (trimSuffix $unit $text) (get $bytes $unit)) 1048576 | int64 }}
{{- end }}
