# Gives each pod its DNS name. The nodes must find each other before they can become ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "raftkv.name" . }}-nodes
  namespace: {{ quote .Release.Namespace }}
  labels:
    {{- include "raftkv.labels" . | nindent 4 }}
    app.kubernetes.io/component: node
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "raftkv.nodeLabels" . | nindent 4 }}
  ports:
    {{- range $name, $port := include "raftkv.ports" . | fromYaml }}
    - {name: {{ $name }}, port: {{ $port }}, targetPort: {{ $name }}}
    {{- end }}
---
# Sends clients to ready nodes.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "raftkv.name" . }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "raftkv.labels" . | nindent 4 }}
  {{- with .Values.service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.service.type | default "ClusterIP" }}
  {{- with include "raftkv.sessionAffinity" . }}
  sessionAffinity: {{ . }}
  {{- end }}
  selector: {{- include "raftkv.nodeLabels" . | nindent 4 }}
  ports:
    {{- range $name, $port := include "raftkv.clientPorts" . | fromYaml }}
    - {name: {{ $name }}, port: {{ $port }}, targetPort: {{ $name }}}
    {{- end }}
