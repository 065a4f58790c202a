apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "quorate.name" . | quote }}
  {{- include "quorate.metadata" . | nindent 2 }}
spec:
  podSelector:
    {{- include "quorate.serverSelector" . | nindent 4 }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: 2379}, {port: 2380}]
      from:
        - podSelector:
            {{- include "quorate.serverSelector" . | nindent 12 }}
    {{- if not (.Values.networkPolicy).enabled }}
    {{- include "quorate.refuseToWiden" . }}
    # Every other port stays open. The two single ports are for network plugins without endPort.
    - ports:
        - {port: 2379}
        - {port: 2381}
        - {port: 1, endPort: 2379}
        - {port: 2381, endPort: 65535}
        - {protocol: UDP, port: 1, endPort: 65535}
    {{- else }}
    - ports: [{port: 2379}]
      from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/instance: {{ .Release.Name | quote }}
            matchExpressions:
              - {key: app.kubernetes.io/name, operator: In, values: [{{ .Chart.Name }}-founded, {{ .Chart.Name }}-shrink]}
        {{- range .Values.networkPolicy.clients }}
        - {{ toJson . }}
        {{- end }}
    {{- /* A rule with an empty list would admit everybody. */}}
    {{- with .Values.networkPolicy.monitoring }}
    - ports: [{port: 2381}]
      from: {{ toJson . }}
    {{- end }}
    {{- end }}
