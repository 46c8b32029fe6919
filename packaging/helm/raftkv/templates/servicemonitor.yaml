{{- if .Values.serviceMonitor.enabled -}}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "raftkv.name" . }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- merge (include "raftkv.labels" . | fromYaml) .Values.serviceMonitor.labels | toYaml | nindent 4 }}
spec:
  # This selects the headless service, which also lists the nodes that are not ready.
  selector:
    matchLabels: {{- include "raftkv.nodeLabels" . | nindent 6 }}
  endpoints:
    - port: admin
      path: /metrics
      interval: {{ quote .Values.serviceMonitor.interval }}
      relabelings:
        # The alert rules need one job for each cluster, with `raftkv` in its name.
        - {action: replace, targetLabel: job, replacement: raftkv/{{ .Release.Namespace }}/{{ include "raftkv.name" . }}}
        # A pod's name survives a restart, but its address does not.
        - {action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
      {{- if include "raftkv.clientsUseTls" . }}
      scheme: https
      tlsConfig:
        serverName: {{ quote .Values.tls.clusterName }}
        ca: {secret: {name: {{ quote .Values.tls.secretName }}, key: ca.crt}}
        {{- with .Values.serviceMonitor.tlsSecretName }}
        cert: {secret: {name: {{ quote . }}, key: tls.crt}}
        keySecret: {name: {{ quote . }}, key: tls.key}
        {{- end }}
      {{- end }}
      {{- with .Values.serviceMonitor.loginSecretName }}
      basicAuth:
        username: {name: {{ quote . }}, key: username}
        password: {name: {{ quote . }}, key: password}
      {{- end }}
{{- end }}
