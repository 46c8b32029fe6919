{{/* `helm upgrade --reuse-values` does not add the defaults of a newer chart, so a template must tolerate a missing value that was added later. */}}

{{- define "raftkv.name" -}}
{{- .Values.fullnameOverride | default (ternary .Release.Name (printf "%s-raftkv" .Release.Name) (contains "raftkv" .Release.Name)) -}}
{{- end }}

{{/* The domain of the pods' names, which the headless service provides. */}}
{{- define "raftkv.domain" -}}
{{ include "raftkv.name" . }}-nodes.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/* A node's host name, with the placeholder {id}. */}}
{{- define "raftkv.host" -}}
{{ include "raftkv.name" . }}-{id}.{{ include "raftkv.domain" . }}
{{- end }}

{{/* `default` would also replace 0. */}}
{{- define "raftkv.dnsCacheSeconds" -}}
{{ ternary 30 .Values.dnsCacheSeconds (kindIs "invalid" .Values.dnsCacheSeconds) | int }}
{{- end }}

{{/* Repeats `pattern` for each founder's id, separated by commas. */}}
{{- define "raftkv.forFounders" -}}
{{- range $id := until (int .root.Values.founders) }}{{ if $id }},{{ end }}{{ replace "{id}" (toString $id) $.pattern }}{{ end -}}
{{- end }}

{{/* The enabled ports for applications, by name. The setting for each is `listen-NAME`. */}}
{{- define "raftkv.clientPorts" -}}
client: 7400
{{- if .Values.redis.enabled }}
redis: 7403
{{- end }}
{{- if .Values.redisCluster.enabled }}
redis-cluster: 7404
{{- end }}
{{- if .Values.etcd.enabled }}
etcd: {{ .Values.etcd.port | default 7405 | int }}
{{- end }}
{{- end }}

{{- define "raftkv.ports" -}}
{{ include "raftkv.clientPorts" . }}
peer: 7401
admin: 7402
{{- end }}

{{- define "raftkv.releaseLabels" -}}
app.kubernetes.io/name: raftkv
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/* Selects the nodes, but not the pods of backups and tests. */}}
{{- define "raftkv.nodeLabels" -}}
{{ include "raftkv.releaseLabels" . }}
app.kubernetes.io/component: node
{{- end }}

{{/* Pods do not get these labels, so that a new version of the chart does not restart them by itself. */}}
{{- define "raftkv.labels" -}}
{{ include "raftkv.releaseLabels" . }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" }}
{{- end }}

{{/* The affinity of the clients' service. A SCAN cursor belongs to one node, and a Redis client's pool has several connections. */}}
{{- define "raftkv.sessionAffinity" -}}
{{- if .Values.service.sessionAffinity }}{{ .Values.service.sessionAffinity }}{{ else if .Values.redis.enabled }}ClientIP{{ end }}
{{- end }}
