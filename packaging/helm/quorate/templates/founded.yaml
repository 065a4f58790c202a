{{- /*
Ends the time in which pods may found a cluster: a Job waits for a majority, and then Helm itself replaces the ConfigMap of
bootstrap.yaml, so no pod needs access to Kubernetes' API. A rollback to this revision would bring the first one back.
*/}}
{{- if and .Release.IsInstall (eq (toString .Values.bootstrap) "auto") }}
{{ include "quorate.job" (dict "chart" . "name" "founded" "hook" "post-install" "seconds" (ternary 1800 0 (empty (.Values.restore).from)) "isOptional" false) }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "quorate.name" . }}-bootstrap
  {{- include "quorate.metadata" . | nindent 2 }}
  annotations:
    helm.sh/hook: post-install,post-rollback
    helm.sh/hook-weight: "1"
    helm.sh/hook-delete-policy: before-hook-creation
    # By these it stays the release's own, to upgrade and to uninstall.
    meta.helm.sh/release-name: {{ .Release.Name | quote }}
    meta.helm.sh/release-namespace: {{ .Release.Namespace | quote }}
data:
  founders: "0"
{{- end }}
