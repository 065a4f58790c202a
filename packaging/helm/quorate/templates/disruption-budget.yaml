{{- /* Fewer than three members can spare none, and a budget would only block every drain. A region may lie on members and stores, so they share one. */}}
{{- if ge (int .Values.replicas) 3 }}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "quorate.name" . | quote }}
  {{- include "quorate.metadata" . | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    {{- include "quorate.serverSelector" . | nindent 4 }}
{{- end }}
