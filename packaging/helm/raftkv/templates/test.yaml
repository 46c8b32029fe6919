# `helm test` runs this pod. It fails if `raftkv status` keeps finding a problem.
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
    {{- include "raftkv.hookPolicies" . | nindent 4 }}
spec:
  # A node seems to be down while a cache has its former address. The kubelet doubles its delay between attempts, and
  # this deadline leaves time for one after the cache has expired.
  restartPolicy: OnFailure
  activeDeadlineSeconds: {{ include "raftkv.dnsCacheSeconds" . | mul 2 | add 60 }}
  {{- include "raftkv.clientPod" (dict "root" . "name" "status" "args" (list "status")) | nindent 2 }}
