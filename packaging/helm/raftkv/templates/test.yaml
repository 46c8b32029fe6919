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
spec: {{- include "raftkv.clientPod" (dict "root" . "name" "status" "args" (list "status")) | nindent 2 }}
