apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "duramen.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "duramen.labels" . | nindent 6 }}
{{- if .Values.networkPolicy }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "duramen.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "duramen.labels" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: 7650}, {port: 7651}, {port: 7750}, {port: 9092}, {port: 9094}]
    {{- range $name, $port := include "duramen.protocols" . | fromYaml }}
    - ports: [{port: {{ $port }}}]
    {{- end }}
    - ports: [{port: 7652}]
      from:
        - podSelector:
            matchLabels: {{- include "duramen.labels" . | nindent 14 }}
{{- end }}
