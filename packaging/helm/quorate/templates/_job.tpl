{{/* A hook that runs the script of its name. Takes a dict of chart (the top context), name, hook, seconds (0 for no limit) and isOptional (of its Secrets). */}}
{{- define "quorate.job" -}}
{{- $job := . -}}
{{- $isRollback := eq .hook "pre-rollback" -}}
{{- with .chart -}}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "quorate.name" . }}-{{ ternary "revert" $job.name $isRollback }}
  {{- include "quorate.metadata" . | nindent 2 }}
  annotations:
    helm.sh/hook: {{ $job.hook }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  {{- with $job.seconds }}
  activeDeadlineSeconds: {{ . }}
  {{- end }}
  # The scripts repeat what may pass. One that ends with an error has refused the upgrade.
  backoffLimit: 1
  template:
    metadata:
      labels:
        app.kubernetes.io/name: {{ .Chart.Name }}-{{ $job.name }}
        app.kubernetes.io/instance: {{ .Release.Name | quote }}
        {{- include "quorate.extraLabels" . | nindent 8 }}
    spec:
      {{- include "quorate.pod" . | nindent 6 }}
      restartPolicy: Never
      containers:
        - name: {{ $job.name }}
          {{- include "quorate.container" . | nindent 10 }}
          resources:
            requests: {cpu: 10m, memory: 32Mi}
          command:
            - /bin/sh
            - -c
            - |
              {{- .Files.Get "scripts/members.sh" | nindent 14 }}
              {{- if eq $job.name "shrink" }}
              {{- .Files.Get "scripts/drain.sh" | nindent 14 }}
              {{- end }}
              {{- .Files.Get (printf "scripts/%s.sh" $job.name) | nindent 14 }}
          env:
            {{- if $isRollback }}
            - name: IS_ROLLBACK
              value: "true"
            {{- end }}
            - name: REPLICAS
              value: {{ .Values.replicas | quote }}
            - name: TIKV
              value: {{ (.Values.tikv).enabled | default false | quote }}
            - name: STORES
              value: {{ (.Values.tikv).stores | default 0 | quote }}
            - name: REGION_REPLICAS
              {{- $flags := concat ((.Values.tikv).extraArgs | default list) (.Values.extraArgs | default list) | join " " }}
              value: {{ regexFindAll "-tikv-replicas[= ][0-9]+" $flags -1 | last | default "3" | regexFind "[0-9]+" | quote }}
            - name: STORES_DOMAIN
              value: {{ include "quorate.storesDomain" . }}
            # Argo CD runs the hook before a first install too, when neither this nor the Secrets exist.
            - name: FOUNDERS
              valueFrom:
                configMapKeyRef: {name: {{ include "quorate.name" . }}-bootstrap, key: founders, optional: true}
            - name: ETCDCTL_ENDPOINTS
              value: {{ include "quorate.endpoint" . }}
            {{- include "quorate.scriptEnv" . | nindent 12 }}
            {{- include "quorate.rootEnv" (dict "secret" .Values.rootPasswordSecret "isOptional" $job.isOptional) | nindent 12 }}
      {{- with .Values.tls.clientSecret }}
          volumeMounts:
            - {name: client-tls, mountPath: /etc/quorate/client, readOnly: true}
      volumes:
        - name: client-tls
          secret: {secretName: {{ quote . }}, optional: {{ $job.isOptional }}}
      {{- end }}
{{- end }}
{{- end }}
