# Outside the pods' template, so that a change restarts no member.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "quorate.name" . }}-bootstrap
  {{- include "quorate.metadata" . | nindent 2 }}
data:
  founders: {{ include "quorate.founders" . | quote }}
