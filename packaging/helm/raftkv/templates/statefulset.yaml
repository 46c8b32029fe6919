{{- include "raftkv.checks" . -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "raftkv.name" . }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "raftkv.labels" . | nindent 4 }}
spec:
  replicas: {{ .Values.replicas }}
  serviceName: {{ include "raftkv.name" . }}-nodes
  # No node is ready without a majority, so the pods must start together. Updates still replace one pod at a time.
  podManagementPolicy: Parallel
  updateStrategy: {type: RollingUpdate}
  # A new pod may become the leader when the next one stops. By then, its name must lead clients to its new address.
  minReadySeconds: {{ include "raftkv.dnsCacheSeconds" . | add 5 }}
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Retain, whenScaled: Retain}
  selector:
    matchLabels: {{- include "raftkv.nodeLabels" . | nindent 6 }}
  template:
    metadata:
      labels: {{- merge (include "raftkv.nodeLabels" . | fromYaml) .Values.podLabels | toYaml | nindent 8 }}
      {{- with .Values.podAnnotations }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      {{- include "raftkv.pod" . | nindent 6 }}
      terminationGracePeriodSeconds: {{ include "raftkv.dnsCacheSeconds" . | add 60 }}
      {{- $nodes := dict "matchLabels" (include "raftkv.nodeLabels" . | fromYaml) }}
      affinity: {{- include "raftkv.affinity" . | nindent 8 }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector: {{- toYaml $nodes | nindent 12 }}
      {{- $isInS3 := hasPrefix "s3://" (.Values.restore.file | default "") }}
      {{- $s3 := ternary (.Values.archive | default dict) (dict) $isInS3 }}
      {{- with include "raftkv.archiveAccount" . }}
      # Kubernetes would keep the archive's account after a restore if this field were merely left out.
      serviceAccountName: {{ ternary . "default" $isInS3 | quote }}
      {{- end }}
      {{- if .Values.restore.file }}
      initContainers:
        - name: restore
          {{- include "raftkv.container" . | nindent 10 }}
          {{- $args := list "snapshot" "restore" (printf "%s%s" (ternary "" "/backups/" $isInS3) .Values.restore.file) }}
          {{- if .Values.restore.identitySecretName }}{{ $args = append $args "--identity=/etc/raftkv/identity/key.txt" }}{{ end }}
          {{- if $s3.instanceRole }}{{ $args = append $args "--instance-role" }}{{ end }}
          args: {{ concat $args (.Values.restore.options | default list) | toJson }}
          env:
            {{- include "raftkv.nodeEnv" . | trim | nindent 12 }}
            {{- if $s3.caConfigMapName }}
            - {name: AWS_CA_BUNDLE, value: /etc/raftkv/s3/ca.crt}
            {{- end }}
          {{- with $s3.secretName }}
          envFrom:
            - secretRef: {name: {{ quote . }}}
          {{- end }}
          resources: {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/raftkv}
            {{- if not $isInS3 }}
            - {name: backups, mountPath: /backups, readOnly: true}
            {{- end }}
            {{- if $s3.caConfigMapName }}
            - {name: s3-ca, mountPath: /etc/raftkv/s3, readOnly: true}
            {{- end }}
            {{- if .Values.restore.identitySecretName }}
            - {name: identity, mountPath: /etc/raftkv/identity, readOnly: true}
            {{- end }}
      {{- end }}
      containers:
        - name: raftkv
          {{- include "raftkv.container" . | nindent 10 }}
          args: [serve]
          workingDir: /var/lib/raftkv
          env: {{- include "raftkv.nodeEnv" . | trim | nindent 12 }}
          ports:
            {{- range $name, $port := include "raftkv.ports" . | fromYaml }}
            - {name: {{ $name }}, containerPort: {{ $port }}}
            {{- end }}
          # A node may take an hour to load its data.
          startupProbe:
            httpGet: {path: /livez, port: admin}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 1800
          # This probe does not depend on a leader, so the loss of a majority restarts no pod.
          livenessProbe:
            httpGet: {path: /livez, port: admin}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 3
          # Three failures take longer than an election.
          readinessProbe:
            httpGet: {path: /readyz, port: admin}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 3
          # The service stops sending new connections during this delay. On the SIGTERM that follows, a leader transfers leadership.
          # It waits for DNS too, because a drain ignores minReadySeconds, and so does a rollout before Kubernetes 1.34.
          lifecycle:
            preStop:
              sleep: {seconds: {{ include "raftkv.dnsCacheSeconds" . | add 3 }}}
          resources: {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/raftkv}
            {{- if .Values.tls.secretName }}
            - {name: tls, mountPath: /etc/raftkv/tls, readOnly: true}
            {{- end }}
      {{- if or .Values.tls.secretName .Values.restore.file }}
      volumes:
        {{- with .Values.tls.secretName }}
        - name: tls
          secret:
            secretName: {{ quote . }}
            defaultMode: 288 # 0440
        {{- end }}
        {{- with $s3.caConfigMapName }}
        - {name: s3-ca, configMap: {name: {{ quote . }}}}
        {{- end }}
        {{- if and .Values.restore.file .Values.restore.identitySecretName }}
        - {name: identity, secret: {secretName: {{ quote .Values.restore.identitySecretName }}, defaultMode: 288}} # 0440
        {{- end }}
        {{- if and .Values.restore.file (not $isInS3) }}
        - name: backups
          persistentVolumeClaim: {claimName: {{ quote .Values.backup.claimName }}, readOnly: true}
        {{- end }}
      {{- end }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ .Values.storage.size }}}
