{{- /* Stores that are not etcd members. Any of the values may be absent: --reuse-values keeps those of an earlier chart. */}}
{{- if (.Values.tikv).enabled }}
apiVersion: v1
kind: Service
metadata:
  name: {{ include "quorate.name" . }}-stores
  {{- include "quorate.metadata" . | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "quorate.storeSelector" . | nindent 4 }}
  ports:
    - {name: client, port: 2379, targetPort: client}
    - {name: peer, port: 2380, targetPort: peer}
    - {name: metrics, port: 2381, targetPort: metrics}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "quorate.name" . }}-store
  {{- include "quorate.metadata" . | nindent 2 }}
spec:
  replicas: {{ .Values.tikv.stores | default 0 }}
  serviceName: {{ include "quorate.name" . }}-stores
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      {{- include "quorate.storeSelector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "quorate.storeSelector" . | nindent 8 }}
        {{- include "quorate.extraLabels" . | nindent 8 }}
      annotations: {{ toJson .Values.podAnnotations }}
    spec:
      {{- include "quorate.pod" . | nindent 6 }}
      {{- include "quorate.serviceAccount" . | nindent 6 }}
      terminationGracePeriodSeconds: 60
      topologySpreadConstraints: {{ toJson (.Values.tikv.topologySpreadConstraints | default list) }}
      affinity:
        {{- if .Values.tikv.affinity }}
        {{- toYaml .Values.tikv.affinity | nindent 8 }}
        {{- else }}
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  {{- include "quorate.serverSelector" . | nindent 18 }}
        {{- end }}
      containers:
        - name: quorate
          {{- include "quorate.container" . | nindent 10 }}
          resources: {{ toJson (.Values.tikv.resources | default .Values.resources) }}
          command:
            - /bin/sh
            - -c
            - |
              {{- .Files.Get "scripts/members.sh" | nindent 14 }}
              {{- .Files.Get "scripts/store.sh" | nindent 14 }}
            - store.sh
          args:
            {{- $domain := include "quorate.storesDomain" . }}
            - --initial-advertise-peer-urls={{ include "quorate.peerScheme" . }}://$(ETCD_NAME).{{ $domain }}:2380
            - --advertise-client-urls={{ include "quorate.clientScheme" . }}://$(ETCD_NAME).{{ $domain }}:2379
            {{- include "quorate.listenerArgs" . | nindent 12 }}
            {{- range .Values.tikv.extraArgs }}
            - {{ quote . }}
            {{- end }}
          env:
            - name: STORES_DOMAIN
              value: {{ $domain }}
            - name: ETCDCTL_ENDPOINTS
              value: {{ include "quorate.endpoint" . }}
            {{- include "quorate.serverEnv" . | nindent 12 }}
          {{- include "quorate.serverContainer" . | nindent 10 }}
      {{- include "quorate.serverVolumes" . | nindent 6 }}
  {{- include "quorate.claim" (merge dict (.Values.tikv.storage | default dict) .Values.storage) | nindent 2 }}
{{- else if (.Values.tikv).stores }}
{{- fail "tikv.stores needs tikv.enabled" }}
{{- end }}
