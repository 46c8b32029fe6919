{{- /* `helm upgrade --reuse-values` passes no defaults for values that the earlier chart lacked. */}}
{{- $archive := .Values.archive | default dict }}
{{- if $archive.enabled }}
{{- if eq (empty $archive.location) (empty $archive.claimName) }}{{ fail "set either archive.location or archive.claimName" }}{{ end }}
{{- if and $archive.location (not (or $archive.recipients $archive.unencrypted)) }}{{ fail "S3 needs archive.recipients" }}{{ end }}
{{- if and (include "raftkv.clientsUseTls" .) (eq .Values.tls.clientCerts "required") (not .Values.client.tlsSecretName) }}
  {{- fail "the archiver needs a client certificate; set client.tlsSecretName" }}
{{- end }}
{{- $args := list "archive" "run" ($archive.location | default "/archive") (printf "--every=%s" ($archive.every | default "5s")) }}
{{- range $archive.recipients }}{{ $args = append $args (printf "--recipient=%s" .) }}{{ end }}
{{- with $archive.keep }}{{ $args = append $args (printf "--keep=%s" .) }}{{ end }}
{{- if $archive.unencrypted }}{{ $args = append $args "--unencrypted" }}{{ end }}
{{- if $archive.instanceRole }}{{ $args = append $args "--instance-role" }}{{ end }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ include "raftkv.name" . }}-archive
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "raftkv.labels" . | nindent 4 }}
spec:
  replicas: 1
  # Two archivers do no harm, but some claims can be mounted by only one pod.
  strategy: {type: Recreate}
  selector:
    matchLabels:
      {{- include "raftkv.releaseLabels" . | nindent 6 }}
      app.kubernetes.io/component: archive
  template:
    metadata:
      labels:
        {{- include "raftkv.releaseLabels" . | nindent 8 }}
        app.kubernetes.io/component: archive
    spec:
      {{- include "raftkv.pod" . | nindent 6 }}
      {{- with include "raftkv.archiveAccount" . }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      containers:
        - name: archive
          {{- include "raftkv.container" . | nindent 10 }}
          args: {{ toJson $args }}
          workingDir: /tmp
          env:
            - {name: XDG_STATE_HOME, value: /tmp}
            {{- include "raftkv.clientEnv" . | nindent 12 }}
            {{- if $archive.caConfigMapName }}
            - {name: AWS_CA_BUNDLE, value: /etc/raftkv/s3/ca.crt}
            {{- end }}
          {{- with $archive.secretName }}
          envFrom:
            - secretRef: {name: {{ quote . }}}
          {{- end }}
          resources: {{- toYaml $archive.resources | nindent 12 }}
          volumeMounts:
            - {name: scratch, mountPath: /tmp}
            {{- if $archive.claimName }}
            - {name: archive, mountPath: /archive}
            {{- end }}
            {{- if $archive.caConfigMapName }}
            - {name: ca, mountPath: /etc/raftkv/s3, readOnly: true}
            {{- end }}
            {{- if include "raftkv.clientsUseTls" . }}
            - {name: tls, mountPath: /etc/raftkv/tls, readOnly: true}
            {{- end }}
      volumes:
        - {name: scratch, emptyDir: {}}
        {{- with $archive.claimName }}
        - {name: archive, persistentVolumeClaim: {claimName: {{ quote . }}}}
        {{- end }}
        {{- with $archive.caConfigMapName }}
        - {name: ca, configMap: {name: {{ quote . }}}}
        {{- end }}
        {{- if include "raftkv.clientsUseTls" . }}
        {{- include "raftkv.clientVolume" . | nindent 8 }}
        {{- end }}
{{- end }}
