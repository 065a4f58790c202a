{{- /* The hook would look for the cluster under the new name, and find nothing to guard. */}}
{{- range (lookup "apps/v1" "StatefulSet" .Release.Namespace "").items }}
{{- $labels := .spec.selector.matchLabels | default dict }}
{{- if and (eq (get $labels "app.kubernetes.io/instance") $.Release.Name) (eq (get $labels "app.kubernetes.io/name") $.Chart.Name) (ne .metadata.name (include "quorate.name" $)) }}
{{- fail (printf "a new name would replace the cluster by an empty one: set fullnameOverride=%s" .metadata.name) }}
{{- end }}
{{- end }}
{{ include "quorate.job" (dict "chart" . "name" "shrink" "hook" "pre-upgrade" "seconds" (include "quorate.shrinkSeconds" . | int) "isOptional" .Release.IsInstall) }}
