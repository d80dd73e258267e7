---
# Source: duramen/templates/policies.yaml
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: duramen
  labels:
    app.kubernetes.io/name: duramen
    app.kubernetes.io/instance: duramen
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: duramen
      app.kubernetes.io/instance: duramen
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: 7650}, {port: 7651}, {port: 7750}, {port: 9092}, {port: 9094}]
    - ports: [{port: 7652}]
      from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: duramen
              app.kubernetes.io/instance: duramen

---
# Source: duramen/templates/policies.yaml
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: duramen
  labels:
    app.kubernetes.io/name: duramen
    app.kubernetes.io/instance: duramen
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: duramen
      app.kubernetes.io/instance: duramen
---
# Source: duramen/templates/services.yaml
# The first address of clients. They learn the names of the nodes from it.
apiVersion: v1
kind: Service
metadata:
  name: duramen
  labels:
    app.kubernetes.io/name: duramen
    app.kubernetes.io/instance: duramen
spec:
  selector:
    app.kubernetes.io/name: duramen
    app.kubernetes.io/instance: duramen
  ports:
    - {name: grpc, port: 7650, targetPort: grpc}
    - {name: kafka, port: 9092, targetPort: kafka}
---
# Source: duramen/templates/services.yaml
# Gives each node a name. Nodes must find each other before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: duramen-nodes
  labels:
    app.kubernetes.io/name: duramen
    app.kubernetes.io/instance: duramen
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: duramen
    app.kubernetes.io/instance: duramen
  ports:
    - {name: metrics, port: 7651, targetPort: http}

---
# Source: duramen/templates/statefulset.yaml
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: duramen
  labels:
    app.kubernetes.io/name: duramen
    app.kubernetes.io/instance: duramen
spec:
  replicas: 3
  serviceName: duramen-nodes
  # The number of a pod is the id of its node.
  ordinals: {start: 1}
  # After a full stop, no node becomes ready without the others.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      app.kubernetes.io/name: duramen
      app.kubernetes.io/instance: duramen
  template:
    metadata:
      labels:
        app.kubernetes.io/name: duramen
        app.kubernetes.io/instance: duramen
        duramen/security: enforce
      annotations: {}
    spec:
      terminationGracePeriodSeconds: 60
      automountServiceAccountToken: false
      enableServiceLinks: false
      imagePullSecrets: []
      nodeSelector: {}
      tolerations: []
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: duramen
                  app.kubernetes.io/instance: duramen
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: duramen
              app.kubernetes.io/instance: duramen
      containers:
        - name: duramen
          image: localhost/duramen:0.2.0
          args: [server]
          env:
            - name: NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - name: DURAMEN_ID
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}}
            # Empty before Kubernetes 1.35.
            - name: DURAMEN_RACK
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
            - name: DURAMEN_ADVERTISE
              value: "duramen-$(DURAMEN_ID).duramen-nodes.$(NAMESPACE).svc.cluster.local:7650"
            - name: DURAMEN_ADVERTISE_HTTP
              value: "duramen-$(DURAMEN_ID).duramen-nodes.$(NAMESPACE).svc.cluster.local:7651"
            - name: DURAMEN_ADVERTISE_PEER
              value: "duramen-$(DURAMEN_ID).duramen-nodes.$(NAMESPACE).svc.cluster.local:7652"
            - name: DURAMEN_DIR
              value: "/data/node"
            - name: DURAMEN_LISTEN
              value: "0.0.0.0:7650"
            - name: DURAMEN_SECURITY
              value: "enforce"
            - name: DURAMEN_SEED
              value: "duramen-1.duramen-nodes.$(NAMESPACE).svc.cluster.local:7650,duramen-2.duramen-nodes.$(NAMESPACE).svc.cluster.local:7650,duramen-3.duramen-nodes.$(NAMESPACE).svc.cluster.local:7650"
            - name: DURAMEN_SERVERS
              value: "duramen-$(DURAMEN_ID).duramen-nodes.$(NAMESPACE).svc.cluster.local:7650"
            - name: DURAMEN_TLS_CA
              value: "/tls/ca.pem"
            - name: DURAMEN_TLS_CERT
              value: "/tls/node-$(DURAMEN_ID).pem"
            - name: DURAMEN_TLS_DIR
              value: "/tls"
            - name: DURAMEN_TLS_KEY
              value: "/tls/node-$(DURAMEN_ID).key"
          ports:
            - {name: grpc, containerPort: 7650}
            - {name: http, containerPort: 7651}
            - {name: peer, containerPort: 7652}
            - {name: kafka, containerPort: 9092}
          # A node is ready when it has caught up, so the next one can restart.
          readinessProbe:
            httpGet: {path: /health/ready, port: http, scheme: HTTPS}
            periodSeconds: 2
            timeoutSeconds: 5
          livenessProbe:
            httpGet: {path: /health/live, port: http, scheme: HTTPS}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          resources:
            limits:
              memory: 2Gi
            requests:
              cpu: 500m
              memory: 2Gi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: tls, mountPath: /tls, readOnly: true}
      volumes:
        - name: tls
          secret: {secretName: duramen-tls, defaultMode: 0440}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 20Gi
