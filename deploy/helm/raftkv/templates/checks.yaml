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
{{- $runAs := .Values.runAs | default dict }}
{{- range list "user" "group" }}
  {{- if and $runAs.omit (ne (dig . 65532 $runAs | int64) 65532) }}
    {{- fail (printf "runAs.%s has no effect with runAs.omit=true; remove one of them" .) }}
  {{- end }}
  {{- if and (hasKey $runAs "omit") (not $runAs.omit) (not (hasKey $runAs .)) }}
    {{- fail (printf "runAs.%s is missing; set it, or set runAs.omit=true to let the platform assign the IDs" .) }}
  {{- end }}
{{- end }}
{{- include "raftkv.checkVolumes" (dict "prefix" "" "values" .Values "own" (list "data" "issuer" "sizes" "backups" "identity")) }}
{{- include "raftkv.checkVolumes" (dict "prefix" "backup." "values" .Values.backup "own" (list "client" "backups")) }}
{{- range $name, $_ := .Values.settings }}
  {{- if regexMatch "^RAFTKV_(CLUSTER_(ID|MEMBERS|JOINING)|NODE_(ID|DATA_DIR|LISTEN_.*)|TLS_(CA|CERT|KEY)|API_NAMES)$" $name }}
    {{- fail (printf "settings.%s is determined by the chart; remove it" $name) }}
  {{- end }}
{{- end }}
{{- if and .Values.backup.enabled (eq (empty .Values.backup.claimName) (empty .Values.backup.s3)) }}
  {{- fail "backups need one destination: set either backup.claimName or backup.s3" }}
{{- end }}
{{- if and .Values.backup.follow (not .Values.backup.enabled) }}
  {{- fail "backup.follow has no effect without backup.enabled=true; set both values, or neither" }}
{{- end }}
{{- if and .Values.backup.fullEvery (not .Values.backup.follow) }}
  {{- fail "backup.fullEvery applies only to backup.follow=true; for the CronJob, set backup.schedule" }}
{{- end }}
{{- if and .Values.backup.instanceRole (not .Values.backup.s3) }}
  {{- fail "backup.instanceRole applies only to S3; set backup.s3, or remove it" }}
{{- end }}
{{- if ne (empty .Values.restore.claimName) (empty .Values.restore.file) }}
  {{- fail "a restore needs both restore.claimName and restore.file" }}
{{- end }}
{{- if and .Values.restore.file (ne $replicas 1) }}
  {{- fail "a restore needs replicas=1; when the data is back, upgrade without the restore values, and then add replicas" }}
{{- end }}

{{- /* Kubernetes would refuse these mistakes only when it creates a pod. The chart mounts its volume NAME at /NAME. */}}
{{- define "raftkv.checkVolumes" }}
  {{- $names := list }}
  {{- range .values.extraVolumes }}
    {{- if or (has .name $.own) (has .name $names) }}
      {{- fail (printf "%sextraVolumes: the name %s is already in use; choose another name" $.prefix .name) }}
    {{- end }}
    {{- $names = append $names .name }}
  {{- end }}
  {{- range .values.extraVolumeMounts }}
    {{- if not (has .name $names) }}
      {{- fail (printf "%sextraVolumeMounts: there is no volume %s; add it to %[1]sextraVolumes" $.prefix .name) }}
    {{- end }}
    {{- $top := clean .mountPath | trimPrefix "/" | splitList "/" | first }}
    {{- if has $top $.own }}
      {{- fail (printf "%sextraVolumeMounts: the chart uses /%s; choose another mountPath" $.prefix $top) }}
    {{- end }}
  {{- end }}
{{- end }}
