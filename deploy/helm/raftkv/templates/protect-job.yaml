# This Job repeats the first one when the claims of new pods exist, so that Argo CD keeps these claims too.
# The annotations cannot be in the StatefulSet's claim template, because an upgrade must not change it.
{{ include "raftkv.prepare" (dict "root" . "step" "protect" "events" "post-install,post-upgrade" "weight" 3) }}
