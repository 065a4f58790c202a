apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "quorate.name" . | quote }}
  {{- include "quorate.metadata" . | nindent 2 }}
spec:
  replicas: {{ .Values.replicas }}
  serviceName: {{ include "quorate.name" . }}-members
  # No member is ready before a majority runs. Updates still go one pod at a time.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      {{- include "quorate.selector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "quorate.selector" . | nindent 8 }}
        {{- include "quorate.extraLabels" . | nindent 8 }}
      annotations: {{ toJson .Values.podAnnotations }}
    spec:
      {{- include "quorate.pod" . | nindent 6 }}
      {{- include "quorate.serviceAccount" . | nindent 6 }}
      terminationGracePeriodSeconds: 60
      topologySpreadConstraints: {{ toJson .Values.topologySpreadConstraints }}
      affinity:
        {{- if .Values.affinity }}
        {{- toYaml .Values.affinity | nindent 8 }}
        {{- else }}
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    {{- include "quorate.selector" . | nindent 20 }}
        {{- end }}
      {{- if (.Values.restore).from }}
      initContainers:
        - name: restore
          {{- include "quorate.container" . | nindent 10 }}
          resources: {{ toJson .Values.resources }}
          command:
            - /bin/sh
            - -c
            - |
              {{- .Files.Get "scripts/members.sh" | nindent 14 }}
              {{- .Files.Get "scripts/start.sh" | nindent 14 }}
            - restore.sh
          env:
            {{- include "quorate.memberEnv" . | nindent 12 }}
          {{- include "quorate.serverInputs" . | nindent 10 }}
      {{- end }}
      containers:
        - name: quorate
          {{- include "quorate.container" . | nindent 10 }}
          resources: {{ toJson .Values.resources }}
          command:
            - /bin/sh
            - -c
            - |
              {{- .Files.Get "scripts/members.sh" | nindent 14 }}
              {{- .Files.Get "scripts/start.sh" | nindent 14 }}
            - start.sh
          args:
            - --initial-cluster-token={{ include "quorate.domain" . }}
            - --advertise-client-urls={{ include "quorate.clientScheme" . }}://$(ETCD_NAME).{{ include "quorate.domain" . }}:2379
            {{- include "quorate.listenerArgs" . | nindent 12 }}
            {{- if (.Values.tikv).enabled }}
            - --tikv
            {{- range .Values.tikv.extraArgs }}
            - {{ quote . }}
            {{- end }}
            {{- end }}
            {{- with (.Values.backup).to }}
            - {{ printf "--archive-to=%s" . | quote }}
            - {{ printf "--archive-retention=%s" ($.Values.backup.retention | default "7d") | quote }}
            {{- end }}
            {{- if (.Values.backup).publicKeySecret }}
            - --backup-encrypt-to=/etc/quorate/backup/backup.pub
            {{- end }}
            {{- $extras := list .Values.extraArgs (.Values.tikv).extraArgs .Values.extraEnv | toJson | lower }}
            {{- if and (regexMatch "force[-_]new[-_]cluster" $extras) (gt (int .Values.replicas) 1) }}
            {{- fail "--force-new-cluster in extraArgs or extraEnv would make each pod a cluster of its own" }}
            {{- end }}
            {{- range .Values.extraArgs }}
            - {{ quote . }}
            {{- end }}
          env:
            {{- include "quorate.memberEnv" . | nindent 12 }}
          {{- include "quorate.serverContainer" . | nindent 10 }}
      {{- include "quorate.serverVolumes" . | nindent 6 }}
  {{- include "quorate.claim" .Values.storage | nindent 2 }}
