apiVersion: example.com/v1
kind: Database
metadata: {name: db}
spec: {mode: {{ .Values.mode }}}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: db}
data: {mode: {{ .Values.mode }}}
---
apiVersion: v1
kind: Service
metadata: {name: db}
spec:
  selector: {app: db}
  ports: [{port: 5432}]
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: db}
spec:
  accessModes: [ReadWriteOnce]
  capacity: {storage: 1Gi}
  hostPath: {path: /db}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  replicas: 2
  serviceName: db
  podManagementPolicy: Parallel
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Delete}
  selector:
    matchLabels: {app: db}
  template:
    metadata:
      labels: {app: db}
    spec:
      containers:
        - name: db
          image: {{ .Values.image }}
          envFrom: [{secretRef: {name: db-login}}, {configMapRef: {name: db}}]
          volumeMounts: [{name: data, mountPath: /data}]
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 1Gi}
{{- if .Values.obsolete }}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: obsolete}
{{- end }}
