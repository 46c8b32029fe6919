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
          # Init containers run first, so an upload sees only complete backups.
          {{ if .Values.backup.upload }}initContainers{{ else }}containers{{ end }}:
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
          {{- with .Values.backup.upload }}
          {{- $defaults := pick (include "raftkv.container" $ | fromYaml) "securityContext" "terminationMessagePolicy" }}
          {{- $mounts := append (.volumeMounts | default list) (dict "name" "backups" "mountPath" "/backups" "readOnly" true) }}
          containers:
            - {{ mergeOverwrite (dict "name" "upload") $defaults (deepCopy .) (dict "volumeMounts" $mounts) | toJson }}
          {{- end }}
          volumes:
            - name: backups
              {{- with .Values.backup.claimName }}
              persistentVolumeClaim: {claimName: {{ quote . }}}
              {{- else }}
              emptyDir: {}
              {{- end }}
            {{- range .Values.backup.volumes }}
            - {{ toJson . }}
            {{- end }}
            {{- if include "raftkv.clientsUseTls" . }}
            {{- include "raftkv.clientVolume" . | nindent 12 }}
            {{- end }}
{{- end }}
