{{- if .Values.prometheusRule.enabled -}}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ include "raftkv.name" . }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- merge (include "raftkv.labels" . | fromYaml) .Values.prometheusRule.labels | toYaml | nindent 4 }}
{{- /* The file is a symbolic link to packaging/monitoring/alerts.yml. `helm package` stores its contents. */}}
{{- $rules := .Files.Get "files/alerts.yml" }}
{{- if not (contains "groups:" $rules) }}{{ fail "files/alerts.yml has no rules; it must link to packaging/monitoring/alerts.yml" }}{{ end }}
spec: {{- trim $rules | nindent 2 }}
{{- end }}
