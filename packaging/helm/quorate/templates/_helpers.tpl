{{/* Any of the newer values may be absent: --reuse-values keeps those of an earlier chart. */}}
{{- define "quorate.name" -}}
{{ .Values.fullnameOverride | default .Release.Name }}
{{- end }}

{{/* Pods are found as POD.DOMAIN. The resolver's search path adds the cluster's own domain. */}}
{{- define "quorate.domain" -}}
{{ include "quorate.name" . }}-members.{{ .Release.Namespace }}.svc
{{- end }}

{{- define "quorate.storesDomain" -}}
{{ include "quorate.name" . }}-stores.{{ .Release.Namespace }}.svc
{{- end }}

{{- define "quorate.clientScheme" -}}
http{{ if .Values.tls.clientSecret }}s{{ end }}
{{- end }}

{{- define "quorate.peerScheme" -}}
http{{ if .Values.tls.peerSecret }}s{{ end }}
{{- end }}

{{- define "quorate.endpoint" -}}
{{ include "quorate.clientScheme" . }}://{{ include "quorate.name" . }}.{{ .Release.Namespace }}.svc:2379
{{- end }}

{{/* How many pods may found a cluster. */}}
{{- define "quorate.founders" -}}
{{- $bootstrap := toString .Values.bootstrap -}}
{{ ternary .Values.replicas 0 (or (eq $bootstrap "true") (and (eq $bootstrap "auto") .Release.IsInstall)) }}
{{- end }}

{{/* The time that the hook before an upgrade or a rollback may take. */}}
{{- define "quorate.shrinkSeconds" -}}
{{ ternary ((.Values.tikv).drainSeconds | default 3600) 240 ((.Values.tikv).enabled | default false) | int }}
{{- end }}

{{- define "quorate.selector" -}}
app.kubernetes.io/name: {{ .Chart.Name }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "quorate.storeSelector" -}}
app.kubernetes.io/name: {{ .Chart.Name }}-store
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/* A label selector for members and stores alike. */}}
{{- define "quorate.serverSelector" -}}
matchLabels:
  app.kubernetes.io/instance: {{ .Release.Name | quote }}
matchExpressions:
  - {key: app.kubernetes.io/name, operator: In, values: [{{ .Chart.Name }}, {{ .Chart.Name }}-store]}
{{- end }}

{{- define "quorate.metadata" -}}
namespace: {{ .Release.Namespace | quote }}
labels:
  {{- include "quorate.selector" . | nindent 2 }}
  app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
  app.kubernetes.io/managed-by: {{ .Release.Service }}
  {{- include "quorate.extraLabels" . | nindent 2 }}
{{- end }}

{{- define "quorate.extraLabels" -}}
{{- range $key, $value := .Values.extraLabels }}
{{- if has $key (list "app.kubernetes.io/name" "app.kubernetes.io/instance" "app.kubernetes.io/version" "app.kubernetes.io/managed-by") }}
{{- fail (printf "extraLabels has %s, which the chart sets itself" $key) }}
{{- end }}
{{ quote $key }}: {{ quote $value }}
{{- end }}
{{- end }}

{{/* What the pods of members and of hooks have in common. */}}
{{- define "quorate.pod" -}}
automountServiceAccountToken: false
# A Service named etcd would become ETCD_* variables, which the server reads as settings.
enableServiceLinks: false
securityContext: {{ toJson .Values.podSecurityContext }}
imagePullSecrets: {{ toJson .Values.image.pullSecrets }}
nodeSelector: {{ toJson .Values.nodeSelector }}
tolerations: {{ toJson .Values.tolerations }}
priorityClassName: {{ quote .Values.priorityClassName }}
{{- end }}

{{- define "quorate.container" -}}
image: "{{ required "set image.repository to an image built from Quorate's Containerfile" .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}{{ with .Values.image.digest }}@{{ . }}{{ end }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]
{{- end }}

{{/* What scripts/members.sh reads. */}}
{{- define "quorate.scriptEnv" -}}
- name: SET_NAME
  value: {{ include "quorate.name" . | quote }}
- name: MEMBERS_DOMAIN
  value: {{ include "quorate.domain" . }}
- name: PEER_SCHEME
  value: {{ include "quorate.peerScheme" . }}
{{- if .Values.tls.clientSecret }}
- name: ETCDCTL_CACERT
  value: /etc/quorate/client/ca.crt
{{- if .Values.tls.requireClientCertificates }}
- name: ETCDCTL_CERT
  value: /etc/quorate/client/tls.crt
- name: ETCDCTL_KEY
  value: /etc/quorate/client/tls.key
{{- end }}
{{- end }}
{{- end }}

{{/* Takes a dict of secret and isOptional. */}}
{{- define "quorate.rootEnv" -}}
{{- if .secret }}
- name: ETCDCTL_USER
  value: root
- name: ETCDCTL_PASSWORD
  valueFrom:
    secretKeyRef: {name: {{ quote .secret }}, key: password{{ if .isOptional }}, optional: true{{ end }}}
{{- end }}
{{- end }}

{{/* Policies add up, so a rule that admits every client would undo another policy's restriction. */}}
{{- define "quorate.refuseToWiden" -}}
{{- $labels := printf "%s\n%s" (include "quorate.selector" .) (include "quorate.extraLabels" .) | fromYaml }}
{{- range (lookup "networking.k8s.io/v1" "NetworkPolicy" .Release.Namespace "").items }}
{{- $maySelect := and (ne .metadata.name (include "quorate.name" $)) (has "Ingress" .spec.policyTypes) }}
{{- range $key, $value := (.spec.podSelector).matchLabels }}
{{- $isStore := and (eq $key "app.kubernetes.io/name") (eq $value (printf "%s-store" $.Chart.Name)) }}
{{- $maySelect = and $maySelect (or $isStore (and (hasKey $labels $key) (eq (get $labels $key) $value))) }}
{{- end }}
{{- if $maySelect }}
{{- fail (printf "the NetworkPolicy %s may restrict these pods, and the chart's own would admit every client again: set networkPolicy.enabled=true, and list in networkPolicy.clients and networkPolicy.monitoring those that no other policy admits" .metadata.name) }}
{{- end }}
{{- end }}
{{- end }}
