# Three nodes for Kubernetes 1.28 or later, in any namespace. Set the image and CLUSTER_ID first. See docs/guide/install.md#containers.

# Gives each pod a stable DNS name.
apiVersion: v1
kind: Service
metadata:
  name: klamm-nodes
  labels: &labels
    app.kubernetes.io/name: klamm
spec:
  clusterIP: None
  # No pod is ready before the quorum has formed, and the quorum needs these names to form.
  publishNotReadyAddresses: true
  selector: *labels
  ports:
    - { name: kafka, port: 9092, targetPort: kafka }
    - { name: controller, port: 9093, targetPort: controller }
    - { name: http, port: 9644, targetPort: http }
---
# The bootstrap address for clients, which leads to ready pods only.
apiVersion: v1
kind: Service
metadata:
  name: klamm
  labels: &labels
    app.kubernetes.io/name: klamm
spec:
  selector: *labels
  ports:
    - { name: kafka, port: 9092, targetPort: kafka }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: klamm
  labels: &labels
    app.kubernetes.io/name: klamm
spec:
  maxUnavailable: 1
  selector:
    matchLabels: *labels
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: klamm
  labels: &labels
    app.kubernetes.io/name: klamm
spec:
  serviceName: klamm-nodes
  # Must match KAFKA_CONTROLLER_QUORUM_VOTERS.
  replicas: 3
  # The default would wait for the first pod to be ready, which needs a second one. Updates still replace one pod at a time.
  podManagementPolicy: Parallel
  minReadySeconds: 10
  selector:
    matchLabels: *labels
  template:
    metadata:
      labels: *labels
    spec:
      # The wait of the preStop hook, and a minute to shut down.
      terminationGracePeriodSeconds: 360
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 1000
        runAsGroup: 1000
        fsGroup: 1000
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      affinity:
        podAntiAffinity:
          # Preferred, so that it also runs on one machine. Make it required in production.
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: *labels
      containers:
        - name: klamm
          image: klamm
          imagePullPolicy: IfNotPresent
          ports:
            - { name: kafka, containerPort: 9092 }
            - { name: controller, containerPort: 9093 }
            - { name: http, containerPort: 9644 }
          env:
            - name: CLUSTER_ID
              value: d5smHfTlRSeGUekGf7_DOg
            - name: POD_NAME
              valueFrom:
                fieldRef: { fieldPath: metadata.name }
            - name: POD_NAMESPACE
              valueFrom:
                fieldRef: { fieldPath: metadata.namespace }
            - name: DOMAIN
              value: klamm-nodes.$(POD_NAMESPACE).svc
            - name: KAFKA_NODE_ID
              valueFrom:
                fieldRef: { fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']" }
            # Keep it equal to the memory request. Without it, the default limits follow the whole machine's memory.
            - name: KAFKA_NODE_MEMORY_BYTES
              value: "1073741824"
            - name: KAFKA_PROCESS_ROLES
              value: broker,controller
            - name: KAFKA_CONTROLLER_QUORUM_VOTERS
              value: 0@klamm-0.$(DOMAIN):9093,1@klamm-1.$(DOMAIN):9093,2@klamm-2.$(DOMAIN):9093
            - name: KAFKA_LISTENERS
              value: PLAINTEXT://:9092,CONTROLLER://:9093
            - name: KAFKA_ADVERTISED_LISTENERS
              value: PLAINTEXT://$(POD_NAME).$(DOMAIN):9092
            - name: KAFKA_CONTROLLER_LISTENER_NAMES
              value: CONTROLLER
            - name: KAFKA_LOG_DIRS
              value: /var/lib/kafka/data
            - name: KAFKA_DEFAULT_REPLICATION_FACTOR
              value: "3"
            - name: KAFKA_MIN_INSYNC_REPLICAS
              value: "2"
            - name: KAFKA_HTTP_LISTEN
              value: 0.0.0.0:9644
          # /healthz also responds during log recovery, so no probe limits how long that takes.
          # With http.ssl.enable=true, each httpGet needs `scheme: HTTPS`.
          startupProbe:
            httpGet: { path: /healthz, port: http }
            periodSeconds: 2
            failureThreshold: 60
          livenessProbe:
            httpGet: { path: /healthz, port: http }
            timeoutSeconds: 5
            failureThreshold: 6
            # Do not wait long for the preStop hook of a node that is unresponsive.
            terminationGracePeriodSeconds: 30
          # Not /readyz, which fails on all pods at once when the quorum is down.
          readinessProbe:
            httpGet: { path: /serving, port: http }
            periodSeconds: 5
            timeoutSeconds: 5
          lifecycle:
            # A pod is ready before it has caught up. This keeps the next pod running until it has.
            preStop:
              exec:
                command: [klamm, cluster, health, --wait, "300", --bootstrap, "127.0.0.1:9092"]
          resources:
            # No memory limit, which would also limit the page cache.
            requests: { cpu: 500m, memory: 1Gi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /var/lib/kafka/data }
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 20Gi }
