{{- if .Values.backup.enabled -}}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ include "raftkv.name" . }}-backup
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "raftkv.labels" . | nindent 4 }}
spec:
  schedule: {{ quote .Values.backup.schedule }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 3
      activeDeadlineSeconds: {{ int .Values.backup.timeoutSeconds }}
      template:
        metadata:
          labels:
            {{- include "raftkv.releaseLabels" . | nindent 12 }}
            app.kubernetes.io/component: backup
        spec:
          {{- include "raftkv.pod" . | nindent 10 }}
          restartPolicy: Never
          containers:
            - name: backup
              {{- include "raftkv.container" . | nindent 14 }}
              args: [snapshot, save, --to, /backups, --keep, {{ int .Values.backup.keep | quote }}]
              env: {{- include "raftkv.clientEnv" . | nindent 16 }}
              resources: {{- toYaml .Values.backup.resources | nindent 16 }}
              volumeMounts:
                - {name: backups, mountPath: /backups}
                {{- if include "raftkv.clientsUseTls" . }}
                - {name: tls, mountPath: /etc/raftkv/tls, readOnly: true}
                {{- end }}
          volumes:
            - name: backups
              persistentVolumeClaim: {claimName: {{ quote .Values.backup.claimName }}}
            {{- if include "raftkv.clientsUseTls" . }}
            {{- include "raftkv.clientVolume" . | nindent 12 }}
            {{- end }}
{{- end }}
