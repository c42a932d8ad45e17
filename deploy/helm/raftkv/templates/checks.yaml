{{- /* Values that the schema cannot explain. This file renders nothing. */}}
{{- $replicas := int .Values.replicas }}
{{- if eq (mod $replicas 2) 0 }}
  {{- fail (printf "replicas is %d, but must be 1, 3, 5 or 7: an even number of members tolerates no more failures than one member less" $replicas) }}
{{- end }}
{{- if not (regexMatch "^[a-z][a-z0-9-]{0,39}$" .Release.Name) }}
  {{- fail "the name of the release is used for Services, so it must start with a letter and have at most 40 letters, digits and hyphens" }}
{{- end }}
{{- with dig "limits" "memory" "" (.Values.resources | default dict) }}
  {{- if lt (include "raftkv.mebibytes" . | int64) 256 }}
    {{- fail (printf "resources.limits.memory is %v, but a node needs at least 256Mi" .) }}
  {{- end }}
  {{- $planned := dig "RAFTKV_RESOURCES_MEMORY_MIB" 0 ($.Values.settings | default dict) | int64 }}
  {{- if gt $planned (include "raftkv.mebibytes" . | int64) }}
    {{- fail (printf "settings.RAFTKV_RESOURCES_MEMORY_MIB is %d, which exceeds resources.limits.memory; raise the limit, or remove the setting" $planned) }}
  {{- end }}
{{- end }}
{{- $name := include "raftkv.name" . }}
{{- $installed := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- /* Without this ConfigMap, the Job assumes that there are no members to change. */}}
{{- if and $installed (ne $replicas (int $installed.spec.replicas)) (not (lookup "v1" "ConfigMap" .Release.Namespace (printf "%s-replicas" $name))) }}
  {{- fail (printf "the ConfigMap %s-replicas is missing; upgrade with replicas=%d first, which creates it again" $name (int $installed.spec.replicas)) }}
{{- end }}
{{- /* Kubernetes would refuse these changes only after the Job has changed the members. */}}
{{- range dig "spec" "volumeClaimTemplates" list $installed }}
  {{- $size := .spec.resources.requests.storage }}
  {{- if ne (include "raftkv.mebibytes" $size) (include "raftkv.mebibytes" $.Values.persistence.size) }}
    {{- fail (printf "persistence.size cannot change in an upgrade; keep it at %s, and enlarge the PersistentVolumeClaims instead" $size) }}
  {{- end }}
  {{- $class := .spec.storageClassName | default "" }}
  {{- if ne $class ($.Values.persistence.storageClass | default "") }}
    {{- fail (printf "persistence.storageClass cannot change in an upgrade; keep it at %q" $class) }}
  {{- end }}
{{- end }}
{{- range $name, $_ := .Values.settings }}
  {{- if regexMatch "^RAFTKV_(CLUSTER_(ID|MEMBERS|JOINING)|NODE_(ID|DATA_DIR|LISTEN_.*)|TLS_(CA|CERT|KEY)|API_NAMES)$" $name }}
    {{- fail (printf "settings.%s is determined by the chart; remove it" $name) }}
  {{- end }}
{{- end }}
{{- if and .Values.backup.enabled (eq (empty .Values.backup.claimName) (empty .Values.backup.s3)) }}
  {{- fail "backups need one destination: set either backup.claimName or backup.s3" }}
{{- end }}
{{- if ne (empty .Values.restore.claimName) (empty .Values.restore.file) }}
  {{- fail "a restore needs both restore.claimName and restore.file" }}
{{- end }}
{{- if and .Values.restore.file (ne $replicas 1) }}
  {{- fail "a restore needs replicas=1; when the data is back, upgrade without the restore values, and then add replicas" }}
{{- end }}
