{{- if eq .Values.certificates.source "cert-manager" }}
{{- $name := include "raftkv.name" . }}
{{- $cluster := .Values.certificates.clusterName | default (printf "%s-%s" $name .Release.Namespace | trunc 63 | trimSuffix "-") }}
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: {{ $name }}-self-signed
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "raftkv.labels" . | nindent 4 }}
spec:
  selfSigned: {}
---
# A raftkv CA has the cluster's name as its organization.
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}-ca
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "raftkv.labels" . | nindent 4 }}
spec:
  secretName: {{ $name }}-ca
  secretTemplate:
    {{- include "raftkv.secretTemplate" . | nindent 4 }}
  issuerRef: { name: {{ $name }}-self-signed }
  isCA: true
  commonName: raftkv authority
  subject: { organizations: [{{ $cluster | quote }}] }
  usages: [cert sign, crl sign]
  duration: 87600h
  privateKey: { algorithm: ECDSA, size: 256, encoding: PKCS8, rotationPolicy: Never }
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: {{ $name }}-ca
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "raftkv.labels" . | nindent 4 }}
spec:
  ca: { secretName: {{ $name }}-ca }
---
# The pods sign their own certificates with this intermediate CA.
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}-issuer
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "raftkv.labels" . | nindent 4 }}
spec:
  secretName: {{ $name }}-issuer
  secretTemplate:
    {{- include "raftkv.secretTemplate" . | nindent 4 }}
  issuerRef: { name: {{ $name }}-ca }
  isCA: true
  commonName: raftkv issuer
  subject: { organizations: [{{ $cluster | quote }}] }
  usages: [cert sign, crl sign]
  duration: 43800h
  privateKey: { algorithm: ECDSA, size: 256, encoding: PKCS8, rotationPolicy: Always }
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}-client
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "raftkv.labels" . | nindent 4 }}
spec:
  secretName: {{ $name }}-client
  secretTemplate:
    {{- include "raftkv.secretTemplate" . | nindent 4 }}
  issuerRef: { name: {{ $name }}-ca }
  commonName: admin
  uris: ["raftkv://{{ $cluster }}/client/admin"]
  usages: [digital signature, client auth]
  duration: 8760h
  privateKey: { algorithm: ECDSA, size: 256, encoding: PKCS8, rotationPolicy: Always }
{{- end }}
