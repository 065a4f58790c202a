{{ include "quorate.job" (dict "chart" . "name" "shrink" "hook" "pre-rollback" "seconds" (include "quorate.shrinkSeconds" . | int) "isOptional" .Release.IsInstall) }}
