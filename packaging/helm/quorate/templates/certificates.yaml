{{- /* cert-manager keeps the two Secrets. Members read renewed files without a restart. */}}
{{- range $port := list "client" "peer" }}
{{- with get $.Values.tls (printf "%sIssuer" $port) }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ include "quorate.name" $ }}-{{ $port }}
  {{- include "quorate.metadata" $ | nindent 2 }}
spec:
  secretName: {{ get $.Values.tls (printf "%sSecret" $port) | required (printf "tls.%sIssuer needs tls.%sSecret, the Secret that it writes" $port $port) | quote }}
  issuerRef: {{ toJson . }}
  privateKey: {algorithm: ECDSA}
  usages: [digital signature, server auth, client auth]
  dnsNames:
    {{- if eq $port "client" }}
    - {{ include "quorate.name" $ }}.{{ $.Release.Namespace }}.svc
    {{- end }}
    - "*.{{ include "quorate.domain" $ }}"
    - "*.{{ include "quorate.storesDomain" $ }}"
{{- end }}
{{- end }}
