# The first address of clients. They learn the names of the nodes from it.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "duramen.labels" . | nindent 4 }}
spec:
  selector: {{- include "duramen.labels" . | nindent 4 }}
  ports:
    - {name: grpc, port: 7650, targetPort: grpc}
    - {name: kafka, port: 9092, targetPort: kafka}
    {{- range $name, $port := include "duramen.protocols" . | fromYaml }}
    - {name: {{ $name }}, port: {{ $port }}, targetPort: {{ $name }}}
    {{- end }}
---
# Gives each node a name. Nodes must find each other before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-nodes
  labels: {{- include "duramen.labels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "duramen.labels" . | nindent 4 }}
  ports:
    - {name: metrics, port: 7651, targetPort: http}
{{- if .Values.external.host }}
{{- if not (contains "{id}" .Values.external.host) }}
{{- fail "external.host must contain {id}, because clients connect to each node" }}
{{- end }}
{{- range until (int .Values.replicas) }}
{{- $id := add1 . | toString }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $.Release.Name }}-{{ $id }}
  labels: {{- include "duramen.labels" $ | nindent 4 }}
  annotations: {{ toJson $.Values.external.annotations | replace "{id}" $id }}
spec:
  type: LoadBalancer
  # Keeps the addresses of clients, for the audit log and the limit of connections.
  externalTrafficPolicy: Local
  # A node can lead some partitions while it catches up with others.
  publishNotReadyAddresses: true
  selector:
    statefulset.kubernetes.io/pod-name: {{ $.Release.Name }}-{{ $id }}
  ports:
    - {name: grpc, port: 7650, targetPort: grpc-external}
    - {name: kafka, port: 9092, targetPort: kafka-external}
    {{- if $.Values.external.otherProtocols }}
    {{- range $name, $port := include "duramen.protocols" $ | fromYaml }}
    - {name: {{ $name }}, port: {{ $port }}, targetPort: {{ $name }}}
    {{- end }}
    {{- end }}
{{- end }}
{{- end }}
