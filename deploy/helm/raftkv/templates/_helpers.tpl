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

{{/*
The part of a pod that all pods share. It meets the restricted Pod Security profile.
With --reuse-values, Helm ignores values.yaml, so values that an older release lacks need a default here.
*/}}
{{- define "raftkv.pod" -}}
{{- $runAs := .Values.runAs | default dict -}}
enableServiceLinks: false
securityContext:
  runAsNonRoot: true
  {{- if not $runAs.omit }}
  runAsUser: {{ dig "user" 65532 $runAs | int64 }}
  runAsGroup: {{ dig "group" 65532 $runAs | int64 }}
  {{- /* The default fsGroupChangePolicy gives the group access to the files of an earlier user. */}}
  fsGroup: {{ dig "group" 65532 $runAs | int64 }}
  {{- end }}
  seccompProfile: { type: RuntimeDefault }
imagePullSecrets: {{ toJson .Values.image.pullSecrets }}
nodeSelector: {{ toJson .Values.nodeSelector }}
tolerations: {{ toJson .Values.tolerations }}
{{- end }}

{{/* The mode of a Secret's files: 0440, or 0444 if the pod may have no fsGroup, and root would own them. */}}
{{- define "raftkv.secretMode" -}}
{{ (.Values.runAs | default dict).omit | default false | ternary 292 288 }}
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

{{/*
The pod of a Job, up to the arguments of its container. It takes the root context and the resources.
A pod that keeps running also passes its component and its restartPolicy.
*/}}
{{- define "raftkv.jobPod" -}}
metadata:
  labels:
    {{- include "raftkv.instance" .root | nindent 4 }}
    app.kubernetes.io/component: {{ .component | default "job" }}
spec:
  {{- include "raftkv.pod" .root | nindent 2 }}
  restartPolicy: {{ .restartPolicy | default "Never" }}
  containers:
    - {{ include "raftkv.container" .root | indent 6 | trim }}
      {{- with .resources }}
      resources: {{ toJson . }}
      {{- else }}
      resources:
        requests: { cpu: 50m, memory: 64Mi }
        limits: { memory: 256Mi }
      {{- end }}
{{- end }}

{{/* The ports of the Service for clients, as JSON. */}}
{{- define "raftkv.ports" -}}
{{- $api := dict "name" "api" "port" (int .Values.service.port) "targetPort" 7420 "protocol" "TCP" }}
{{- $quic := merge (dict "name" "quic" "protocol" "UDP") $api }}
{{- .Values.service.udp | default false | ternary (list $api $quic) (list $api) | toJson }}
{{- end }}

{{/* Describes a list of ports, for example as 7420/TCP,7420/UDP. */}}
{{- define "raftkv.portList" -}}
{{ range $index, $it := . }}{{ if $index }},{{ end }}{{ int $it.port }}/{{ $it.protocol }}{{ end }}
{{- end }}

{{/* With label tracking, Argo CD would otherwise delete a Secret that has the label of the release. */}}
{{- define "raftkv.secretTemplate" -}}
labels:
  {{- include "raftkv.instance" . | nindent 2 }}
annotations:
  argocd.argoproj.io/sync-options: Prune=false,Delete=false
  argocd.argoproj.io/compare-options: IgnoreExtraneous
{{- end }}

{{/* Converts a quantity of memory to MiB. */}}
{{- define "raftkv.mebibytes" -}}
{{- $text := kindIs "string" . | ternary . (int64 . | toString) }}
{{- $unit := regexFind "[A-Za-z]*$" $text }}
{{- $bytes := dict "" 1 "m" 0.001 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "Ki" 1024 "Mi" 1048576 "Gi" 1073741824 "Ti" 1099511627776 }}
{{- divf (mulf (trimSuffix $unit $text) (get $bytes $unit)) 1048576 | int64 }}
{{- end }}
