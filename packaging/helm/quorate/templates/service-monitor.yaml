{{- if (.Values.serviceMonitor).enabled }}
# Of the chart's Services only those of single pods have the port, so each pod is scraped once, ready or not.
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "quorate.name" . | quote }}
  {{- include "quorate.metadata" . | nindent 2 }}
    {{- range $key, $value := .Values.serviceMonitor.labels }}
    {{ quote $key }}: {{ quote $value }}
    {{- end }}
spec:
  selector:
    matchLabels:
      {{- include "quorate.selector" . | nindent 6 }}
  endpoints:
    - port: metrics
      interval: {{ .Values.serviceMonitor.interval | default "15s" }}
      # The alerts select by "quorate" in the job, and count no store towards the majority.
      relabelings:
        - {targetLabel: job, replacement: quorate-{{ .Release.Namespace }}-{{ include "quorate.name" . }}}
        - {sourceLabels: [__meta_kubernetes_pod_label_app_kubernetes_io_name], regex: {{ .Chart.Name }}-store, targetLabel: role, replacement: store}
{{- end }}
