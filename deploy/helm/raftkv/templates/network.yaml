{{- $name := include "raftkv.name" . }}
# The members find each other through this Service, also before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-peers
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "raftkv.labels" . | nindent 4 }}
    app.kubernetes.io/component: peers
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "raftkv.selector" . | nindent 4 }}
  ports:
    - { name: api, port: 7420, protocol: TCP }
    - { name: peer, port: 7421, protocol: UDP }
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "raftkv.labels" . | nindent 4 }}
  annotations: {{ toJson .Values.service.annotations }}
spec:
  type: {{ .Values.service.type }}
  selector:
    {{- include "raftkv.selector" . | nindent 4 }}
  ports:
    - { name: api, port: {{ .Values.service.port }}, targetPort: 7420, protocol: TCP }
    {{- if .Values.service.udp }}
    - { name: quic, port: {{ .Values.service.port }}, targetPort: 7420, protocol: UDP }
    {{- end }}
{{- if .Values.networkPolicy.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "raftkv.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      {{- include "raftkv.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels:
              {{- include "raftkv.selector" . | nindent 14 }}
      ports:
        - { port: 7421, protocol: UDP }
    - from:
        - podSelector:
            matchLabels:
              {{- include "raftkv.instance" . | nindent 14 }}
        {{- range .Values.networkPolicy.clients }}
        - {{ toJson . }}
        {{- end }}
      ports:
        - { port: 7420, protocol: TCP }
        - { port: 7420, protocol: UDP }
{{- end }}
