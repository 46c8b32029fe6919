{{- $replicas := int .Values.replicas }}
{{- if $replicas -}}
{{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "raftkv.name" .) | dig "spec" "replicas" 0 | int -}}
# Stops an upgrade or a rollback that would take away the pods of members. A rollback renders nothing, so it always runs this check.
apiVersion: v1
kind: Pod
metadata:
  name: {{ include "raftkv.name" . }}-members-check
  namespace: {{ quote .Release.Namespace }}
  labels:
    {{- include "raftkv.labels" . | nindent 4 }}
    app.kubernetes.io/component: members-check
  annotations:
    helm.sh/hook: pre-rollback{{ if gt $running $replicas }},pre-upgrade{{ end }}
    {{- include "raftkv.hookPolicies" . | nindent 4 }}
spec:
  restartPolicy: Never
  {{- $args := list "member" "check" "--ids-below" (toString $replicas) }}
  {{- include "raftkv.clientPod" (dict "root" . "name" "check" "args" $args) | nindent 2 }}
{{- end }}
