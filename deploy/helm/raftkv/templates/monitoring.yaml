{{- $name := include "raftkv.name" . }}
{{- if .Values.monitoring.serviceMonitor }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "raftkv.labels" . | nindent 4 }}
    {{- range $label, $value := .Values.monitoring.labels }}
    {{ $label | quote }}: {{ $value | quote }}
    {{- end }}
spec:
  # The alerts expect one job for each cluster.
  jobLabel: app.kubernetes.io/instance
  selector:
    matchLabels:
      {{- include "raftkv.instance" . | nindent 6 }}
      app.kubernetes.io/component: peers
  endpoints:
    - port: api
      scheme: https
      {{- with .Values.monitoring.tokenSecret }}
      authorization:
        credentials: { name: {{ . | quote }}, key: token }
      {{- end }}
      tlsConfig:
        serverName: {{ $name }}
        ca:
          secret: { name: {{ $name }}-client, key: ca.crt }
        {{- if not .Values.monitoring.tokenSecret }}
        cert:
          secret: { name: {{ $name }}-client, key: tls.crt }
        keySecret: { name: {{ $name }}-client, key: tls.key }
        {{- end }}
{{- end }}
{{- if .Values.monitoring.alertRules }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "raftkv.labels" . | nindent 4 }}
    {{- range $label, $value := .Values.monitoring.labels }}
    {{ $label | quote }}: {{ $value | quote }}
    {{- end }}
spec:
  {{- .Files.Get "files/raftkv.rules.yml" | required "the chart lacks files/raftkv.rules.yml; copy the whole chart" | nindent 2 }}
{{- end }}
{{- if .Values.monitoring.grafanaDashboard }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-grafana
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "raftkv.labels" . | nindent 4 }}
    grafana_dashboard: "1"
data:
  raftkv.json: {{ .Files.Get "files/raftkv.json" | required "the chart lacks files/raftkv.json; copy the whole chart" | toJson }}
{{- end }}
