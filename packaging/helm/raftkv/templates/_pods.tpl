{{/* The fields that all pods share. They meet the `restricted` Pod Security Standard. */}}
{{- define "raftkv.pod" -}}
automountServiceAccountToken: false
# A service named raftkv would otherwise add variables such as RAFTKV_PORT, which look like misspelt settings.
enableServiceLinks: false
securityContext:
  runAsNonRoot: true
  {{- if ne (toString .Values.userId) "platform" }}
  {{- $id := .Values.userId | default 65532 | int }}
  runAsUser: {{ $id }}
  runAsGroup: {{ $id }}
  fsGroup: {{ $id }}
  {{- end }}
  # The default would make the data files accessible to the group at every start.
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- range $key, $value := pick .Values "nodeSelector" "tolerations" "priorityClassName" }}
{{- if $value }}
{{ $key }}: {{ toJson $value }}
{{- end }}
{{- end }}
{{- end }}

{{/* The service account that may use the archive's bucket, if there is one. */}}
{{- define "raftkv.archiveAccount" -}}
{{- $account := get (.Values.archive | default dict) "serviceAccount" | default dict }}
{{- if $account.name }}{{ $account.name }}{{ else if $account.create }}{{ include "raftkv.name" . }}-archive{{ end }}
{{- end }}

{{- define "raftkv.container" -}}
{{- $image := .Values.image.repository }}
{{- with .Values.image.tag }}{{ $image = printf "%s:%s" $image (include "raftkv.text" .) }}{{ end }}
{{- with .Values.image.digest }}{{ $image = printf "%s@%s" $image . }}{{ end -}}
image: {{ quote $image }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}

{{/* A value as text. `toString` would write large numbers with an exponent. */}}
{{- define "raftkv.text" -}}
{{ if kindIs "string" . }}{{ . }}{{ else }}{{ toJson . }}{{ end }}
{{- end }}

{{/* The nodes' variables. They do not depend on `replicas`, so scaling restarts no pod. */}}
{{- define "raftkv.nodeEnv" -}}
{{- $host := include "raftkv.host" . }}
{{- $settings := dict "id" "hostname" "data" "/var/lib/raftkv/node" "insecure" .Values.insecure }}
{{- $_ := set $settings "peers" (include "raftkv.forFounders" (dict "root" . "pattern" (printf "{id}=%s:7400/%s:7401" $host $host))) }}
{{- $_ = set $settings "advertise-client" (printf "%s:7400" $host) }}
{{- $_ = set $settings "advertise-peer" (printf "%s:7401" $host) }}
{{- $_ = set $settings "admit-new-nodes" (and .Values.admitNewNodes (gt (int .Values.founders) 1)) }}
{{- range $name, $port := include "raftkv.ports" . | fromYaml }}
  {{- $_ = set $settings (printf "listen-%s" $name) (printf "%s:%v" $.Values.listenHost $port) }}
{{- end }}
{{- with .Values.tls }}
{{- if .secretName }}
  {{- $_ = merge $settings (dict "tls" .mode "tls-cluster-name" .clusterName "tls-client-certs" .clientCerts) }}
  {{- $_ = merge $settings (dict "tls-ca" "/etc/raftkv/tls/ca.crt" "tls-cert" "/etc/raftkv/tls/tls.crt" "tls-key" "/etc/raftkv/tls/tls.key") }}
  {{- /* Commands run by `kubectl exec` dial 127.0.0.1, which the certificate need not cover. */}}
  {{- $_ = set $settings "tls-server-name" .clusterName }}
{{- end }}
{{- end }}
{{- range $key, $value := .Values.settings }}
  {{- if hasKey $settings $key }}{{ fail (printf "settings.%s is set by the chart; use the chart's own values" $key) }}{{ end }}
  {{- $_ = set $settings $key $value }}
{{- end }}
{{- $archive := .Values.archive | default dict }}
{{- if $archive.enabled }}
  {{- /* The result is a list, because a name in plain text ends at a space. */}}
  {{- $typed := get $settings "archives" | toString }}
  {{- $others := regexSplit "[,;\\s]+" $typed -1 }}
  {{- if hasPrefix "[" $typed }}{{ $others = mustFromJson $typed }}{{ end }}
  {{- $_ = set $settings "archives" (prepend $others ($archive.location | default "/archive") | compact) }}
{{- end }}
{{- $names := list }}
{{- range $key, $value := $settings }}
{{- $name := printf "RAFTKV_%s" ($key | upper | replace "-" "_") }}
{{- $names = append $names $name }}
- {name: {{ $name }}, value: {{ include "raftkv.text" $value | quote }}}
{{- end }}
{{- $hasTmpdir := false }}
{{- range .Values.extraEnv }}
{{- if has .name $names }}{{ fail (printf "extraEnv has %s, which the chart or `settings` sets too" .name) }}{{ end }}
{{- if eq .name "TMPDIR" }}{{ $hasTmpdir = true }}{{ end }}
- {{ toJson . }}
{{- end }}
{{- /* Commands keep their temporary files on the volume, because an emptyDir would make `kubectl drain` refuse the pod. */}}
{{- if not $hasTmpdir }}
- {name: TMPDIR, value: /var/lib/raftkv}
{{- end }}
{{- end }}

{{/* The operator's affinity, with the rule that keeps the nodes on separate hosts. */}}
{{- define "raftkv.affinity" -}}
{{- $affinity := .Values.affinity | default dict | deepCopy }}
{{- $apart := $affinity.podAntiAffinity | default dict }}
{{- $rule := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" (dict "matchLabels" (include "raftkv.nodeLabels" . | fromYaml)) }}
{{- if eq .Values.spreadOverHosts "preferred" }}{{ $rule = dict "weight" 100 "podAffinityTerm" $rule }}{{ end }}
{{- $kind := printf "%sDuringSchedulingIgnoredDuringExecution" .Values.spreadOverHosts }}
{{- $_ := set $apart $kind (append (get $apart $kind | default list) $rule) }}
{{- set $affinity "podAntiAffinity" $apart | toYaml }}
{{- end }}

{{/* Not empty if the backup job, the test and Prometheus connect with TLS. In the mode `accept`, some nodes may not have TLS yet. */}}
{{- define "raftkv.clientsUseTls" -}}
{{ if and .Values.tls.secretName (ne .Values.tls.mode "accept") }}true{{ end }}
{{- end }}

{{/* The variables of a client command. Its pod mounts the volume of `raftkv.clientVolume` at /etc/raftkv/tls. */}}
{{- define "raftkv.clientEnv" -}}
- name: RAFTKV_ENDPOINTS
  value: {{ include "raftkv.forFounders" (dict "root" . "pattern" (printf "%s:7400" (include "raftkv.host" .))) }}
{{- if include "raftkv.clientsUseTls" . }}
- {name: RAFTKV_TLS_CA, value: /etc/raftkv/tls/ca.crt}
{{- if .Values.client.tlsSecretName }}
- {name: RAFTKV_TLS_CERT, value: /etc/raftkv/tls/tls.crt}
- {name: RAFTKV_TLS_KEY, value: /etc/raftkv/tls/tls.key}
{{- end }}
{{- else if .Values.client.loginSecretName }}
- {name: RAFTKV_ALLOW_UNENCRYPTED_PASSWORD, value: "true"}
{{- end }}
{{- with .Values.client.loginSecretName }}
- {name: RAFTKV_USER, valueFrom: {secretKeyRef: {name: {{ quote . }}, key: username}}}
- {name: RAFTKV_PASSWORD, valueFrom: {secretKeyRef: {name: {{ quote . }}, key: password}}}
{{- end }}
{{- end }}

{{/* A client gets only the CA from the nodes' secret, because the nodes' key would let it act as a node. */}}
{{- define "raftkv.clientVolume" -}}
- name: tls
  projected:
    defaultMode: 288 # 0440
    sources:
      - secret: {name: {{ quote .Values.tls.secretName }}, items: [{key: ca.crt, path: ca.crt}]}
      {{- with .Values.client.tlsSecretName }}
      - secret: {name: {{ quote . }}, items: [{key: tls.crt, path: tls.crt}, {key: tls.key, path: tls.key}]}
      {{- end }}
{{- end }}

{{/* `helm uninstall` does not delete the pods of hooks, so each is deleted when it ends. Helm first prints the log of a failed one. */}}
{{- define "raftkv.hookPolicies" -}}
helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded,hook-failed
helm.sh/hook-output-log-policy: hook-failed
{{- end }}

{{/* The specification of a pod that runs one client command. Takes `root`, the container's `name` and its `args`. */}}
{{- define "raftkv.clientPod" -}}
{{ include "raftkv.pod" .root }}
containers:
  - name: {{ .name }}
    {{- include "raftkv.container" .root | nindent 4 }}
    args: {{ toJson .args }}
    env: {{- include "raftkv.clientEnv" .root | nindent 6 }}
    resources:
      requests: {cpu: 100m, memory: 64Mi}
      limits: {memory: 64Mi}
{{- if include "raftkv.clientsUseTls" .root }}
    volumeMounts:
      - {name: tls, mountPath: /etc/raftkv/tls, readOnly: true}
volumes: {{- include "raftkv.clientVolume" .root | nindent 2 }}
{{- end }}
{{- end }}
