{{/* What the pods of members and of stores have in common. */}}
{{- define "quorate.listenerArgs" -}}
- --listen-client-urls={{ include "quorate.clientScheme" . }}://{{ .Values.listenAddress }}:2379
- --listen-peer-urls={{ include "quorate.peerScheme" . }}://{{ .Values.listenAddress }}:2380
- --listen-metrics-urls=http://{{ .Values.listenAddress }}:2381
{{- if .Values.tls.clientSecret }}
- --cert-file=/etc/quorate/client/tls.crt
- --key-file=/etc/quorate/client/tls.key
{{- if .Values.tls.requireClientCertificates }}
- --client-cert-auth
- --trusted-ca-file=/etc/quorate/client/ca.crt
{{- end }}
{{- end }}
{{- if .Values.tls.peerSecret }}
- --peer-cert-file=/etc/quorate/peer/tls.crt
- --peer-key-file=/etc/quorate/peer/tls.key
- --peer-client-cert-auth
- --peer-trusted-ca-file=/etc/quorate/peer/ca.crt
{{- end }}
{{- end }}

{{- define "quorate.serverEnv" -}}
- name: ETCD_NAME
  valueFrom:
    fieldRef: {fieldPath: metadata.name}
- name: ETCD_DATA_DIR
  value: /var/lib/quorate/data
{{- if (.Values.tikv).enabled }}
- name: NODE_NAME
  valueFrom:
    fieldRef: {fieldPath: spec.nodeName}
- name: NODE_ZONE
  valueFrom:
    fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}
{{- end }}
{{ include "quorate.scriptEnv" . }}
{{- include "quorate.rootEnv" (dict "secret" .Values.rootPasswordSecret) }}
{{- with .Values.extraEnv }}
{{ toYaml . }}
{{- end }}
{{- end }}

{{- define "quorate.memberEnv" -}}
- name: FOUNDERS
  valueFrom:
    configMapKeyRef: {name: {{ include "quorate.name" . }}-bootstrap, key: founders}
{{- with (.Values.restore).from }}
- name: RESTORE_FROM
  value: {{ quote . }}
# One on each line.
- name: RESTORE_ARGS
  {{- $key := ternary (list "--decrypt-with=/etc/quorate/restore/backup.key") list (not (empty $.Values.restore.privateKeySecret)) }}
  value: {{ concat ($.Values.restore.args | default list) $key | join "\n" | quote }}
{{- end }}
- name: POD_NAME
  valueFrom:
    fieldRef: {fieldPath: metadata.name}
# The Service has no pods without a majority, which is when an operator needs ctl most.
- name: ETCDCTL_ENDPOINTS
  value: {{ include "quorate.clientScheme" . }}://$(POD_NAME).{{ include "quorate.domain" . }}:2379
- name: SERVICE_ENDPOINT
  value: {{ include "quorate.endpoint" . }}
{{ include "quorate.serverEnv" . }}
{{- end }}

{{- define "quorate.serviceAccount" -}}
{{- with .Values.serviceAccount }}
{{- if or .create .name }}
serviceAccountName: {{ .name | default (include "quorate.name" $) | quote }}
{{- end }}
{{- end }}
{{- end }}

{{- define "quorate.serverContainer" -}}
ports:
  - {name: client, containerPort: 2379}
  - {name: peer, containerPort: 2380}
  - {name: metrics, containerPort: 2381}
# /livez needs no majority, so the loss of one restarts nobody.
startupProbe:
  httpGet: {path: /livez, port: metrics}
  periodSeconds: 2
  failureThreshold: 300
livenessProbe:
  httpGet: {path: /livez, port: metrics}
  periodSeconds: 10
  timeoutSeconds: 5
  failureThreshold: 6
readinessProbe:
  httpGet: {path: /readyz, port: metrics}
  periodSeconds: 2
  timeoutSeconds: 2
  failureThreshold: 3
{{ include "quorate.serverInputs" . }}
{{- end }}

{{- define "quorate.serverInputs" -}}
{{- with .Values.extraEnvFrom -}}
envFrom: {{ toJson . }}
{{ end -}}
volumeMounts:
  - {name: data, mountPath: /var/lib/quorate}
  - {name: run, mountPath: /run/quorate}
  {{- $hasTmp := false }}
  {{- range .Values.extraVolumeMounts }}
  {{- $hasTmp = or $hasTmp (eq (clean .mountPath) "/tmp") }}
  {{- end }}
  {{- if not $hasTmp }}
  - {name: quorate-tmp, mountPath: /tmp}
  {{- end }}
  {{- if .Values.tls.clientSecret }}
  - {name: client-tls, mountPath: /etc/quorate/client, readOnly: true}
  {{- end }}
  {{- if .Values.tls.peerSecret }}
  - {name: peer-tls, mountPath: /etc/quorate/peer, readOnly: true}
  {{- end }}
  {{- if (.Values.backup).publicKeySecret }}
  - {name: backup-key, mountPath: /etc/quorate/backup, readOnly: true}
  {{- end }}
  {{- if (.Values.restore).privateKeySecret }}
  - {name: restore-key, mountPath: /etc/quorate/restore, readOnly: true}
  {{- end }}
  {{- range .Values.extraVolumeMounts }}
  - {{ toJson . }}
  {{- end }}
{{- end }}

{{- define "quorate.serverVolumes" -}}
volumes:
  - name: run
    emptyDir: {}
  - name: quorate-tmp
    emptyDir: {}
  {{- with .Values.tls.clientSecret }}
  - name: client-tls
    secret: {secretName: {{ quote . }}}
  {{- end }}
  {{- with .Values.tls.peerSecret }}
  - name: peer-tls
    secret: {secretName: {{ quote . }}}
  {{- end }}
  {{- with (.Values.backup).publicKeySecret }}
  - name: backup-key
    secret: {secretName: {{ quote . }}}
  {{- end }}
  {{- with (.Values.restore).privateKeySecret }}
  # Optional, so that it can be deleted after the restore.
  - name: restore-key
    secret: {secretName: {{ quote . }}, optional: true}
  {{- end }}
  {{- range .Values.extraVolumes }}
  - {{ toJson . }}
  {{- end }}
{{- end }}

{{/* Takes a size and a className. */}}
{{- define "quorate.claim" -}}
volumeClaimTemplates:
  - apiVersion: v1
    kind: PersistentVolumeClaim
    metadata:
      name: data
    spec:
      accessModes: [ReadWriteOnce]
      {{- with .className }}
      storageClassName: {{ quote . }}
      {{- end }}
      resources:
        requests:
          storage: {{ .size | quote }}
{{- end }}
