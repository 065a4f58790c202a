{{/* A hook that runs the script of its name. Takes a dict of chart (the top context), name, hook and seconds. */}}
{{- define "quorate.job" -}}
{{- $job := . -}}
{{- with .chart -}}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ .Release.Name }}-{{ $job.name }}
  {{- include "quorate.metadata" . | nindent 2 }}
  annotations:
    helm.sh/hook: {{ $job.hook }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  activeDeadlineSeconds: {{ $job.seconds }}
  template:
    metadata:
      labels:
        app.kubernetes.io/name: {{ .Chart.Name }}-{{ $job.name }}
        app.kubernetes.io/instance: {{ .Release.Name | quote }}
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
              {{- .Files.Get (printf "scripts/%s.sh" $job.name) | nindent 14 }}
          env:
            - name: REPLICAS
              value: {{ .Values.replicas | quote }}
            {{- include "quorate.scriptEnv" . | nindent 12 }}
      {{- with .Values.tls.clientSecret }}
          volumeMounts:
            - {name: client-tls, mountPath: /etc/quorate/client, readOnly: true}
      volumes:
        - name: client-tls
          secret: {secretName: {{ quote . }}}
      {{- end }}
{{- end }}
{{- end }}
