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
{{- /*
Helm 3 and kubectl apply merge ports by their number alone, so the Job NAME-scale sets the ports first.
One case remains: if a number is listed fewer times than in the last revision, Helm 3 deletes all ports with
that number. The TCP port then takes the place of the UDP port too, and the merge collapses the two entries.
Server-side apply needs none of this, and would refuse the repetition.
*/}}
{{- $ports := include "raftkv.ports" . | fromJsonArray }}
{{- $live := lookup "v1" "Service" .Release.Namespace $name }}
{{- $before := dig "metadata" "annotations" "raftkv/ports" (include "raftkv.portList" (dig "spec" "ports" list $live)) $live }}
{{- $isServerSide := false }}
{{- range dig "metadata" "managedFields" list $live }}
  {{- $isServerSide = or $isServerSide (and (eq .operation "Apply") (hasPrefix "helm" .manager)) }}
{{- end }}
{{- if and (not .Values.service.udp) (not $isServerSide) (regexMatch (printf "^%d/TCP,%[1]d/" (int .Values.service.port)) $before) }}
  {{- $ports = concat $ports $ports }}
{{- end }}
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "raftkv.labels" . | nindent 4 }}
  # The list of ports also shows Argo CD a change that its own comparison may miss.
  annotations: {{ merge (dict "raftkv/ports" (include "raftkv.portList" $ports)) (.Values.service.annotations | default dict) | toJson }}
spec:
  type: {{ .Values.service.type }}
  selector:
    {{- include "raftkv.selector" . | nindent 4 }}
  ports: {{ toJson $ports }}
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
        - { port: 7421, protocol: TCP }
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
