{{/* Refuses combinations of values that cannot work. values.schema.json checks each value by itself. */}}
{{- define "raftkv.checks" -}}
{{- $name := include "raftkv.name" . }}
{{- if not (regexMatch "^[a-z]([a-z0-9-]{0,43}[a-z0-9])?$" $name) }}
  {{- fail (printf "the name %s must begin with a letter and have at most 45 letters, digits and hyphens; set fullnameOverride" $name) }}
{{- end }}
{{- with .Values }}
{{- $replicas := int .replicas }}
{{- $founders := int .founders }}
{{- if not (and .image.repository (or .image.tag .image.digest)) }}
  {{- fail "set image.repository, and image.tag or image.digest, to an image built from packaging/Containerfile" }}
{{- end }}
{{- if not (or .insecure (and .tls.secretName (eq .tls.mode "require"))) }}
  {{- fail "set tls.secretName with tls.mode=require, or set insecure=true to admit anyone who can connect" }}
{{- end }}
{{- if and $replicas (lt $replicas $founders) }}
  {{- fail "replicas is less than founders; lower founders only for a new cluster, because a running one would lose its majority" }}
{{- end }}
{{- if and (eq $founders 1) (gt $replicas 1) }}
  {{- fail "a single founder cannot grow, because it would form a second cluster after losing its volume; restore a backup into a new release" }}
{{- end }}
{{- range $key, $_ := .settings }}
  {{- if not (has $key ($.Files.Lines "files/settings.txt")) }}
    {{- fail (printf "settings.%s is not a setting of raftkv; `raftkv config template` lists them" $key) }}
  {{- end }}
{{- end }}
{{- if has (int .etcd.port) (list 7400 7401 7402 7403 7404) }}
  {{- fail "etcd.port must not be one of raftkv's other ports, 7400 to 7404" }}
{{- end }}
{{- if and .backup.upload (not (get .backup.upload "image")) }}
  {{- fail "set backup.upload.image" }}
{{- end }}
{{- $restoresFromS3 := hasPrefix "s3://" (.restore.file | default "") }}
{{- $archive := .archive | default dict }}
{{- $account := $archive.serviceAccount | default dict }}
{{- if and $restoresFromS3 (not (or $archive.secretName $archive.instanceRole $account.create $account.name)) }}
  {{- fail "a restore from S3 needs archive.secretName, archive.serviceAccount or archive.instanceRole" }}
{{- end }}
{{- if and (or (and .backup.enabled (not .backup.upload)) (and .restore.file (not $restoresFromS3))) (not .backup.claimName) }}
  {{- fail "set backup.claimName to the PersistentVolumeClaim that holds the backups" }}
{{- end }}
{{- if and .restore.file (gt $replicas $founders) }}
  {{- fail "restore.file needs replicas to equal founders; add nodes after the restore" }}
{{- end }}
{{- if and (include "raftkv.clientsUseTls" $) (eq .tls.clientCerts "required") }}
  {{- if and .backup.enabled (not .client.tlsSecretName) }}
    {{- fail "backups need a client certificate; set client.tlsSecretName" }}
  {{- end }}
  {{- if and .serviceMonitor.enabled (not .serviceMonitor.tlsSecretName) }}
    {{- fail "Prometheus needs a client certificate; set serviceMonitor.tlsSecretName" }}
  {{- end }}
{{- end }}
{{- end }}
{{- end }}
