# This Job creates the objects that must live as long as the volumes, so they are not part of the release.
# It also runs before an upgrade, which may follow a failed installation or the deletion of a Secret.
{{ include "raftkv.prepare" (dict "root" . "step" "prepare" "events" "pre-install,pre-upgrade" "weight" -4) }}
