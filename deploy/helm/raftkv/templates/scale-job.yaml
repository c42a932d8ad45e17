{{- $name := include "raftkv.name" . }}
{{- $rules := include "raftkv.scaleRules" . }}
# This Job changes the members before the number of pods changes, and sets the ports of the Service. If it
# fails, the upgrade stops, and the Job stays for its log.
{{ include "raftkv.hook" (dict "root" . "step" "scale" "events" "pre-upgrade,pre-rollback" "weight" -1 "rules" $rules) }}
spec:
  backoffLimit: 0
  template:
    {{- include "raftkv.jobPod" (dict "root" . "resources" .Values.hookResources) | nindent 4 }}
          args:
            - kubernetes
            - scale
            - --name={{ $name }}
            - --domain={{ include "raftkv.domain" . }}
            - --replicas={{ .Values.replicas }}
            - --client=/client
            - --sizes=/sizes
          # An older image ignores variables, whereas it would refuse options.
          env:
            - { name: RAFTKV_CHART_VOLUME_SIZE, value: {{ .Values.persistence.size | quote }} }
            - { name: RAFTKV_CHART_STORAGE_CLASS, value: {{ .Values.persistence.storageClass | default "" | quote }} }
            - { name: RAFTKV_CHART_SERVICE_PORTS, value: {{ include "raftkv.ports" . | quote }} }
          volumeMounts:
            - { name: client, mountPath: /client, readOnly: true }
            - { name: sizes, mountPath: /sizes, readOnly: true }
      serviceAccountName: {{ $name }}-scale
      volumes:
        - name: client
          secret: { secretName: {{ $name }}-client, defaultMode: {{ include "raftkv.secretMode" $ }}, optional: true }
        - name: sizes
          configMap: { name: {{ $name }}-replicas, optional: true }
