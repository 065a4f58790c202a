# For clients: the members that are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "quorate.name" . | quote }}
  {{- include "quorate.metadata" . | nindent 2 }}
spec:
  selector:
    {{- include "quorate.selector" . | nindent 4 }}
  ports:
    - {name: client, port: 2379, targetPort: client}
---
# A name for each member. They have to find each other before any is ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "quorate.name" . }}-members
  {{- include "quorate.metadata" . | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "quorate.selector" . | nindent 4 }}
  ports:
    - {name: client, port: 2379, targetPort: client}
    - {name: peer, port: 2380, targetPort: peer}
    - {name: metrics, port: 2381, targetPort: metrics}
