# `helm test` runs this pod. It fails if `raftkv status` finds a problem.
apiVersion: v1
kind: Pod
metadata:
  name: {{ include "raftkv.name" . }}-test
  namespace: {{ quote .Release.Namespace }}
  labels:
    {{- include "raftkv.labels" . | nindent 4 }}
    app.kubernetes.io/component: test
  annotations:
    helm.sh/hook: test
spec:
  {{- include "raftkv.pod" . | nindent 2 }}
  restartPolicy: Never
  containers:
    - name: status
      {{- include "raftkv.container" . | nindent 6 }}
      args: [status]
      env: {{- include "raftkv.clientEnv" . | nindent 8 }}
      resources:
        requests: {cpu: 100m, memory: 64Mi}
        limits: {memory: 64Mi}
  {{- if include "raftkv.clientsUseTls" . }}
      volumeMounts:
        - {name: tls, mountPath: /etc/raftkv/tls, readOnly: true}
  volumes: {{- include "raftkv.clientVolume" . | nindent 4 }}
  {{- end }}
