{{ include "quorate.job" (dict "chart" . "name" "shrink" "hook" "pre-upgrade,pre-rollback" "seconds" 240) }}
