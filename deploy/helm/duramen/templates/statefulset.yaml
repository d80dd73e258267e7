{{- if not (has .Values.security (list "enforce" "permissive" "insecure")) }}
{{- fail "security must be enforce, permissive or insecure" }}
{{- end }}
{{- if or (hasKey .Values.settings "security") (hasKey .Values.settings "insecure") }}
{{- fail "use the value security instead of settings.security or settings.insecure" }}
{{- end }}
{{- if or (lt (int .Values.seeds) 1) (lt (int .Values.replicas) (int .Values.seeds)) }}
{{- fail "seeds must be between 1 and replicas, because a new cluster waits for all seeds" }}
{{- end }}
{{- range keys .Values.settings }}
{{- if regexMatch "^(aws|ssl_cert)_" (lower .) }}
{{- fail (printf "settings.%s is not a setting of Duramen: put %s into env" . (upper .)) }}
{{- end }}
{{- end }}
{{- $tls := ne .Values.security "insecure" -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "duramen.labels" . | nindent 4 }}
spec:
  replicas: {{ .Values.replicas }}
  serviceName: {{ .Release.Name }}-nodes
  # The number of a pod is the id of its node.
  ordinals: {start: 1}
  # After a full stop, no node becomes ready without the others.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- include "duramen.labels" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "duramen.labels" . | nindent 8 }}
        duramen/security: {{ .Values.security }}
      annotations: {{ toJson .Values.podAnnotations }}
    spec:
      terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds }}
      {{- with include "duramen.account" . }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      automountServiceAccountToken: false
      enableServiceLinks: false
      imagePullSecrets: {{ toJson .Values.image.pullSecrets }}
      nodeSelector: {{ toJson .Values.nodeSelector }}
      tolerations: {{ toJson .Values.tolerations }}
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      {{- if not .Values.shareMachines }}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{- include "duramen.labels" . | nindent 18 }}
      {{- end }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{- include "duramen.labels" . | nindent 14 }}
      containers:
        - name: duramen
          image: {{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
          args: [server]
          env:
            - name: NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - name: DURAMEN_ID
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}}
            {{- if not .Values.settings.rack }}
            # Empty before Kubernetes 1.35.
            - name: DURAMEN_RACK
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
            {{- end }}
            {{- range $key, $value := mergeOverwrite (include "duramen.settings" . | fromYaml) .Values.settings }}
            - name: DURAMEN_{{ upper $key }}
              value: {{ include "duramen.value" $value | quote }}
            {{- end }}
            {{- if .Values.caConfigMap }}
            - {name: SSL_CERT_FILE, value: /etc/ssl/certs/ca-certificates.crt}
            - {name: SSL_CERT_DIR, value: /private-cas}
            {{- end }}
            {{- range .Values.env }}
            - {{ toJson . }}
            {{- end }}
          {{- with .Values.envFrom }}
          envFrom: {{ toJson . }}
          {{- end }}
          ports:
            - {name: grpc, containerPort: 7650}
            - {name: http, containerPort: 7651}
            - {name: peer, containerPort: 7652}
            - {name: kafka, containerPort: 9092}
            {{- range $name, $port := include "duramen.protocols" . | fromYaml }}
            - {name: {{ $name }}, containerPort: {{ $port }}}
            {{- end }}
            {{- if .Values.external.host }}
            - {name: grpc-external, containerPort: 7750}
            - {name: kafka-external, containerPort: 9094}
            {{- end }}
          # A node is ready when it has caught up, so the next one can restart.
          readinessProbe:
            httpGet: {path: /health/ready, port: http, scheme: {{ ternary "HTTPS" "HTTP" $tls }}}
            periodSeconds: 2
            timeoutSeconds: 5
          livenessProbe:
            httpGet: {path: /health/live, port: http, scheme: {{ ternary "HTTPS" "HTTP" $tls }}}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          resources: {{- toYaml .Values.resources | nindent 12 }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
            {{- if $tls }}
            - {name: tls, mountPath: /tls, readOnly: true}
            {{- end }}
            {{- if .Values.caConfigMap }}
            - {name: private-cas, mountPath: /private-cas, readOnly: true}
            {{- end }}
            {{- range .Values.volumeMounts }}
            - {{ toJson . }}
            {{- end }}
      {{- if or $tls .Values.caConfigMap .Values.volumes }}
      volumes:
        {{- if $tls }}
        - name: tls
          secret: {secretName: {{ include "duramen.secret" . }}, defaultMode: 0440}
        {{- end }}
        {{- with .Values.caConfigMap }}
        - name: private-cas
          configMap: {name: {{ quote . }}}
        {{- end }}
        {{- range .Values.volumes }}
        - {{ toJson . }}
        {{- end }}
      {{- end }}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.storage.size }}
