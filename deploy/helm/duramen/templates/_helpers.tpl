{{- define "duramen.labels" -}}
app.kubernetes.io/name: duramen
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}

{{- define "duramen.secret" -}}
{{ .Values.tlsSecret | default (print .Release.Name "-tls") }}
{{- end }}

{{- define "duramen.account" -}}
{{ .Values.serviceAccount.name | default (ternary .Release.Name "" .Values.serviceAccount.create) }}
{{- end }}

{{/* The settings of a node. They never depend on the replicas, so that scaling restarts no pod. */}}
{{- define "duramen.settings" -}}
{{- $domain := printf "%s-nodes.$(NAMESPACE).svc.%s" .Release.Name .Values.clusterDomain }}
{{- $host := printf "%s-$(DURAMEN_ID).%s" .Release.Name $domain }}
# The top of a volume may contain lost+found.
dir: /data/node
listen: 0.0.0.0:7650
advertise: {{ $host }}:7650
advertise_http: {{ $host }}:7651
advertise_peer: {{ $host }}:7652
seed:
{{- range until (int .Values.seeds) }}
  - {{ $.Release.Name }}-{{ add1 . }}.{{ $domain }}:7650
{{- end }}
{{- with .Values.external.host | replace "{id}" "$(DURAMEN_ID)" }}
external_listen: 0.0.0.0:7750
external_advertise: {{ . }}:7650
kafka_external_listen: 0.0.0.0:9094
kafka_external_advertise: {{ . }}:9092
{{- end }}
{{- if ne .Values.security "enforce" }}
insecure: true
{{- end }}
{{- if ne .Values.security "insecure" }}
security: {{ .Values.security }}
tls_dir: /tls
# The remaining settings are for commands that are started with kubectl exec.
tls_ca: /tls/ca.pem
tls_cert: /tls/node-$(DURAMEN_ID).pem
tls_key: /tls/node-$(DURAMEN_ID).key
{{- end }}
servers: {{ $host }}:7650
{{- end }}

{{/* The value of a variable. Without toJson, large numbers would get an exponent. */}}
{{- define "duramen.value" -}}
{{ if kindIs "float64" . }}{{ toJson . }}{{ else }}{{ join "," . }}{{ end }}
{{- end }}

{{/* The ports of the enabled listeners for other queue systems, by protocol. Loopback needs none. */}}
{{- define "duramen.protocols" -}}
{{- range list "amqp" "azure" "pubsub" "sqs" }}
{{- $address := get $.Values.settings (print . "_listen") | toString }}
{{- if and (regexMatch ":[0-9]+$" $address) (not (regexMatch "^(127\\.|localhost:|\\[::1\\])" $address)) }}
{{ . }}: {{ splitList ":" $address | last }}
{{- end }}
{{- end }}
{{- end }}
