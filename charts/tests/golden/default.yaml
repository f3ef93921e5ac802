---
# Source: flotilla/templates/networkpolicy.yaml
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: mq-flotilla
  namespace: "messaging"
  labels:
    app.kubernetes.io/name: flotilla
    app.kubernetes.io/instance: "mq"
    app.kubernetes.io/version: "0.5.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: flotilla-0.5.0
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: flotilla
      app.kubernetes.io/instance: "mq"
  policyTypes: [Ingress]
  ingress:
    # Clients.
    - ports:
        - { port: name-server }
        - { port: remoting }
        - { port: remoting-vip }
        - { port: grpc }
    # Peer traffic.
    - ports:
        - { port: peer }
        - { port: controller }
      from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: flotilla
              app.kubernetes.io/instance: "mq"
    # The admin API.
    - ports:
        - { port: http }
      from:
        - podSelector: {}
---
# Source: flotilla/templates/pdb.yaml
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: mq-flotilla-controller
  namespace: "messaging"
  labels:
    app.kubernetes.io/name: flotilla
    app.kubernetes.io/instance: "mq"
    app.kubernetes.io/component: controller
    app.kubernetes.io/version: "0.5.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: flotilla-0.5.0
spec:
  maxUnavailable: 1
  # An unready pod may be needed to restore a quorum.
  unhealthyPodEvictionPolicy: IfHealthyBudget
  selector:
    matchLabels:
      app.kubernetes.io/name: flotilla
      app.kubernetes.io/instance: "mq"
      app.kubernetes.io/component: controller
---
# Source: flotilla/templates/pdb.yaml
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: mq-flotilla-node
  namespace: "messaging"
  labels:
    app.kubernetes.io/name: flotilla
    app.kubernetes.io/instance: "mq"
    app.kubernetes.io/component: node
    app.kubernetes.io/version: "0.5.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: flotilla-0.5.0
spec:
  maxUnavailable: 1
  # An unready pod may be needed to restore a quorum.
  unhealthyPodEvictionPolicy: IfHealthyBudget
  selector:
    matchLabels:
      app.kubernetes.io/name: flotilla
      app.kubernetes.io/instance: "mq"
      app.kubernetes.io/component: node
---
# Source: flotilla/templates/serviceaccount.yaml
apiVersion: v1
kind: ServiceAccount
metadata:
  name: mq-flotilla
  namespace: "messaging"
  labels:
    app.kubernetes.io/name: flotilla
    app.kubernetes.io/instance: "mq"
    app.kubernetes.io/version: "0.5.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: flotilla-0.5.0
automountServiceAccountToken: false
---
# Source: flotilla/templates/controller-configmap.yaml
apiVersion: v1
kind: ConfigMap
metadata:
  name: mq-flotilla-controller
  namespace: "messaging"
  labels:
    app.kubernetes.io/name: flotilla
    app.kubernetes.io/instance: "mq"
    app.kubernetes.io/component: controller
    app.kubernetes.io/version: "0.5.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: flotilla-0.5.0
data:
  controller.toml: |
    # The pod's name and address come from its environment.
    data = "/var/lib/flotilla/controller"
    listen = "0.0.0.0"
    cluster = "mq"
    peers = ["mq-flotilla-controller-0=mq-flotilla-controller-0.mq-flotilla-controller.messaging.svc.cluster.local:9878","mq-flotilla-controller-1=mq-flotilla-controller-1.mq-flotilla-controller.messaging.svc.cluster.local:9878","mq-flotilla-controller-2=mq-flotilla-controller-2.mq-flotilla-controller.messaging.svc.cluster.local:9878"]
    
    [policy]
    replicas = 3
    groups_per_node = 1
    auto_rebalance = true
    replace_after = ""
    auto_create_topics = false
    default_queues = 8
---
# Source: flotilla/templates/node-configmap.yaml
apiVersion: v1
kind: ConfigMap
metadata:
  name: mq-flotilla-node
  namespace: "messaging"
  labels:
    app.kubernetes.io/name: flotilla
    app.kubernetes.io/instance: "mq"
    app.kubernetes.io/component: node
    app.kubernetes.io/version: "0.5.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: flotilla-0.5.0
data:
  broker.toml: |
    zones = []
    # The pod's name, addresses and machine come from its environment.
    data = "/var/lib/flotilla/node"
    listen = "0.0.0.0"
    controllers = ["mq-flotilla-controller-0.mq-flotilla-controller.messaging.svc.cluster.local:9878","mq-flotilla-controller-1.mq-flotilla-controller.messaging.svc.cluster.local:9878","mq-flotilla-controller-2.mq-flotilla-controller.messaging.svc.cluster.local:9878"]
    
    [log]
    flush = "sync"
    
    [policy]
    retention_hours = 72
    retention_bytes = 0
    disk_used_percent_max = 95
    leave_seconds = 35
    election_max_ms = 1000
    election_min_ms = 600
    heartbeat_ms = 100
---
# Source: flotilla/templates/serviceaccount.yaml
# The nodes read their zones from the EndpointSlices of their Service.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: mq-flotilla-zones
  namespace: "messaging"
  labels:
    app.kubernetes.io/name: flotilla
    app.kubernetes.io/instance: "mq"
    app.kubernetes.io/version: "0.5.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: flotilla-0.5.0
rules:
  - { apiGroups: [discovery.k8s.io], resources: [endpointslices], verbs: [list] }
---
# Source: flotilla/templates/serviceaccount.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: mq-flotilla-zones
  namespace: "messaging"
  labels:
    app.kubernetes.io/name: flotilla
    app.kubernetes.io/instance: "mq"
    app.kubernetes.io/version: "0.5.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: flotilla-0.5.0
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: mq-flotilla-zones }
subjects:
  - { kind: ServiceAccount, name: mq-flotilla, namespace: "messaging" }
---
# Source: flotilla/templates/services.yaml
apiVersion: v1
kind: Service
metadata:
  name: mq-flotilla-controller
  namespace: "messaging"
  labels:
    app.kubernetes.io/name: flotilla
    app.kubernetes.io/instance: "mq"
    app.kubernetes.io/component: controller
    app.kubernetes.io/version: "0.5.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: flotilla-0.5.0
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: flotilla
    app.kubernetes.io/instance: "mq"
    app.kubernetes.io/component: controller
  ports:
    - { name: controller, port: 9878, targetPort: controller }
    - { name: http, port: 9880, targetPort: http }
---
# Source: flotilla/templates/services.yaml
apiVersion: v1
kind: Service
metadata:
  name: mq-flotilla-node
  namespace: "messaging"
  labels:
    app.kubernetes.io/name: flotilla
    app.kubernetes.io/instance: "mq"
    app.kubernetes.io/component: node
    app.kubernetes.io/version: "0.5.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: flotilla-0.5.0
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: flotilla
    app.kubernetes.io/instance: "mq"
    app.kubernetes.io/component: node
  ports:
    - { name: http, port: 9880, targetPort: http }
    - { name: peer, port: 10912, targetPort: peer }
---
# Source: flotilla/templates/services.yaml
# For clients: any node that is ready.
apiVersion: v1
kind: Service
metadata:
  name: mq-flotilla
  namespace: "messaging"
  labels:
    app.kubernetes.io/name: flotilla
    app.kubernetes.io/instance: "mq"
    app.kubernetes.io/component: client
    app.kubernetes.io/version: "0.5.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: flotilla-0.5.0
spec:
  type: ClusterIP
  selector:
    app.kubernetes.io/name: flotilla
    app.kubernetes.io/instance: "mq"
    app.kubernetes.io/component: node
  ports:
    - { name: name-server, port: 9876, targetPort: name-server }
    - { name: remoting, port: 10911, targetPort: remoting }
    - { name: remoting-vip, port: 10909, targetPort: remoting-vip }
    - { name: grpc, port: 8081, targetPort: grpc }
    - { name: http, port: 9880, targetPort: http }
---
# Source: flotilla/templates/controller-statefulset.yaml
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: mq-flotilla-controller
  namespace: "messaging"
  labels:
    app.kubernetes.io/name: flotilla
    app.kubernetes.io/instance: "mq"
    app.kubernetes.io/component: controller
    app.kubernetes.io/version: "0.5.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: flotilla-0.5.0
  annotations:
    # Lets an upgrade detect whether it replaces pods.
    checksum/pods: aa8aba6e7723c7520d482de066ba8d62dd178bcc48c9676d8a208f19be9a84a1
spec:
  serviceName: mq-flotilla-controller
  replicas: 3
  # Start in parallel: controllers bootstrap the cluster together and restart in any order.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      app.kubernetes.io/name: flotilla
      app.kubernetes.io/instance: "mq"
      app.kubernetes.io/component: controller
  persistentVolumeClaimRetentionPolicy:
    whenDeleted: Retain
    whenScaled: Retain
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 1Gi
  template:
    metadata:
      labels:
        app.kubernetes.io/name: flotilla
        app.kubernetes.io/instance: "mq"
        app.kubernetes.io/component: controller
      annotations:
        checksum/configuration: 279c81786fc0f0d5bf5ef2abcaaf3f8d9260f2cfa9155ca9461415ef5c35ac5a
    spec:
      automountServiceAccountToken: false
      serviceAccountName: mq-flotilla
      # Otherwise a Service named `flotilla` injects variables that look like configuration keys.
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: flotilla
              app.kubernetes.io/instance: "mq"
              app.kubernetes.io/component: controller
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: flotilla
              app.kubernetes.io/instance: "mq"
              app.kubernetes.io/component: controller
      # Covers the wait for a safe quorum, the leadership transfer and shutdown.
      terminationGracePeriodSeconds: 3630
      containers:
        - name: controller
          image: "flotilla:0.5.0"
          imagePullPolicy: IfNotPresent
          args:
            - controller
            - --config=/etc/flotilla/controller.toml
            # All IPv4 and IPv6 addresses.
            - "--listen=::"
            - --set=policy.stop_wait_seconds=3600
          env:
            - name: FLOTILLA_NODE
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - name: FLOTILLA_ADVERTISE
              value: $(FLOTILLA_NODE).mq-flotilla-controller.messaging.svc.cluster.local
            - name: FLOTILLA_MACHINE
              valueFrom: { fieldRef: { fieldPath: spec.nodeName } }
          ports:
            - { name: controller, containerPort: 9878 }
            - { name: http, containerPort: 9880 }
            - { name: name-server, containerPort: 9876 }
          startupProbe:
            httpGet: { path: /healthz, port: http }
            periodSeconds: 1
            timeoutSeconds: 2
            failureThreshold: 300
          livenessProbe:
            httpGet: { path: /healthz, port: http }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 12
          readinessProbe:
            httpGet: { path: /readyz, port: http }
            periodSeconds: 1
            timeoutSeconds: 2
            failureThreshold: 4
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          resources:
            limits:
              memory: 256Mi
            requests:
              cpu: 100m
              memory: 256Mi
          volumeMounts:
            - { name: configuration, mountPath: /etc/flotilla, readOnly: true }
            - { name: data, mountPath: /var/lib/flotilla }
      volumes:
        - name: configuration
          configMap: { name: mq-flotilla-controller }
---
# Source: flotilla/templates/node-statefulset.yaml
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: mq-flotilla-node
  namespace: "messaging"
  labels:
    app.kubernetes.io/name: flotilla
    app.kubernetes.io/instance: "mq"
    app.kubernetes.io/component: node
    app.kubernetes.io/version: "0.5.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: flotilla-0.5.0
  annotations:
    # Lets an upgrade detect whether it replaces pods.
    checksum/pods: 4f233cc8c4f9477546ce04a415f40542a0421fe2b3410cd675bb1c5178c6ca5d
spec:
  serviceName: mq-flotilla-node
  replicas: 3
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      app.kubernetes.io/name: flotilla
      app.kubernetes.io/instance: "mq"
      app.kubernetes.io/component: node
  persistentVolumeClaimRetentionPolicy:
    whenDeleted: Retain
    whenScaled: Retain
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 20Gi
  template:
    metadata:
      labels:
        app.kubernetes.io/name: flotilla
        app.kubernetes.io/instance: "mq"
        app.kubernetes.io/component: node
      annotations:
        checksum/configuration: bb59d93b365c98a976f6e2ba036bcbfb014b07381ac1a0b88f0d2fa60db08880
    spec:
      automountServiceAccountToken: false
      serviceAccountName: mq-flotilla
      # Otherwise a Service named `flotilla` injects variables that look like configuration keys.
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: flotilla
              app.kubernetes.io/instance: "mq"
              app.kubernetes.io/component: node
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: flotilla
              app.kubernetes.io/instance: "mq"
              app.kubernetes.io/component: node
      # Covers the wait for a safe quorum, client draining, leadership transfers and shutdown.
      terminationGracePeriodSeconds: 3660
      containers:
        - name: node
          image: "flotilla:0.5.0"
          imagePullPolicy: IfNotPresent
          args:
            - broker
            - --config=/etc/flotilla/broker.toml
            # All IPv4 and IPv6 addresses.
            - "--listen=::"
            - --set=policy.stop_wait_seconds=3600
          env:
            
            - name: FLOTILLA_NODE
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - name: FLOTILLA_ADVERTISE
              value: $(FLOTILLA_NODE).mq-flotilla-node.messaging.svc.cluster.local
            - name: FLOTILLA_CLIENT_ADDRESS
              valueFrom: { fieldRef: { fieldPath: status.podIP } }
            - name: FLOTILLA_HOME_ADDRESS
              value: mq-flotilla.messaging.svc.cluster.local:10911
            - name: FLOTILLA_GRPC_ADDRESS
              value: $(FLOTILLA_NODE).mq-flotilla-node.messaging.svc.cluster.local:8081
            - name: ZONE
              valueFrom: { fieldRef: { fieldPath: "metadata.labels['topology.kubernetes.io/zone']" } }
            # Quoted, because a zone name can be numeric.
            - name: FLOTILLA_ZONE
              value: '"$(ZONE)"'
            - name: FLOTILLA_MACHINE
              valueFrom: { fieldRef: { fieldPath: spec.nodeName } }
            - { name: FLOTILLA_KUBERNETES_ACCOUNT, value: /etc/flotilla-account }
            - { name: FLOTILLA_POLICY_LEAVE_AHEAD, value: "3" }
          ports:
            - { name: remoting, containerPort: 10911 }
            - { name: remoting-vip, containerPort: 10909 }
            - { name: name-server, containerPort: 9876 }
            - { name: grpc, containerPort: 8081 }
            - { name: http, containerPort: 9880 }
            - { name: peer, containerPort: 10912 }
          startupProbe:
            httpGet: { path: /healthz, port: http }
            periodSeconds: 1
            timeoutSeconds: 2
            failureThreshold: 300
          livenessProbe:
            httpGet: { path: /healthz, port: http }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 12
          readinessProbe:
            httpGet: { path: /readyz, port: http }
            periodSeconds: 1
            timeoutSeconds: 2
            failureThreshold: 4
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          resources:
            limits:
              memory: 1Gi
            requests:
              cpu: 500m
              memory: 1Gi
          volumeMounts:
            - { name: configuration, mountPath: /etc/flotilla, readOnly: true }
            - { name: data, mountPath: /var/lib/flotilla }
            - { name: account, mountPath: /etc/flotilla-account, readOnly: true }
      volumes:
        - name: configuration
          configMap: { name: mq-flotilla-node }
        - name: account
          projected:
            sources:
              - serviceAccountToken: { path: token }
              - configMap: { name: kube-root-ca.crt }
---
# Source: flotilla/templates/pdb.yaml
# Allows only as many disruptions as leave a quorum of the controllers and of every Raft group.
---
# Source: flotilla/templates/services.yaml
# Stable pod names, published before readiness: pods must reach each other to become ready.
---
# Source: flotilla/templates/tests/send-and-consume.yaml
# `helm test`: runs `admin health --strict`, creates a topic, sends and consumes a message, and deletes the topic.
apiVersion: v1
kind: Pod
metadata:
  name: mq-flotilla-test
  namespace: "messaging"
  labels:
    app.kubernetes.io/name: flotilla
    app.kubernetes.io/instance: "mq"
    app.kubernetes.io/component: test
    app.kubernetes.io/version: "0.5.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: flotilla-0.5.0
  annotations:
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  restartPolicy: Never
  automountServiceAccountToken: false
  serviceAccountName: mq-flotilla
  # Otherwise a Service named `flotilla` injects variables that look like configuration keys.
  enableServiceLinks: false
  securityContext:
    runAsNonRoot: true
    runAsUser: 10001
    runAsGroup: 10001
    fsGroup: 10001
    fsGroupChangePolicy: OnRootMismatch
    seccompProfile: { type: RuntimeDefault }
  initContainers:
    -
      name: health
      image: "flotilla:0.5.0"
      imagePullPolicy: IfNotPresent
      args: ["admin","whole","--wait","120s"]
      env:
        - { name: FLOTILLA_HTTP, value: "mq-flotilla.messaging.svc.cluster.local:9880" }
        - {"name":"FLOTILLA_HEALTH_STRICT","value":"true"}
      securityContext:
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities: { drop: [ALL] }
      resources:
        requests: { cpu: 50m, memory: 64Mi }
        limits: { memory: 128Mi }
    -
      name: topic
      image: "flotilla:0.5.0"
      imagePullPolicy: IfNotPresent
      args: ["admin","topics","mq-flotilla-helm-test","--put","--queues","3"]
      env:
        - { name: FLOTILLA_HTTP, value: "mq-flotilla.messaging.svc.cluster.local:9880" }
      securityContext:
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities: { drop: [ALL] }
      resources:
        requests: { cpu: 50m, memory: 64Mi }
        limits: { memory: 128Mi }
    -
      name: send
      image: "flotilla:0.5.0"
      imagePullPolicy: IfNotPresent
      args: ["produce","--server","mq-flotilla.messaging.svc.cluster.local:9876","--topic","mq-flotilla-helm-test","--body","it works"]
      env:
        - { name: FLOTILLA_HTTP, value: "mq-flotilla.messaging.svc.cluster.local:9880" }
      securityContext:
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities: { drop: [ALL] }
      resources:
        requests: { cpu: 50m, memory: 64Mi }
        limits: { memory: 128Mi }
    -
      name: consume
      image: "flotilla:0.5.0"
      imagePullPolicy: IfNotPresent
      args: ["consume","--server","mq-flotilla.messaging.svc.cluster.local:9876","--topic","mq-flotilla-helm-test","--group","mq-flotilla-helm-test","--from","first","--count","1"]
      env:
        - { name: FLOTILLA_HTTP, value: "mq-flotilla.messaging.svc.cluster.local:9880" }
      securityContext:
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities: { drop: [ALL] }
      resources:
        requests: { cpu: 50m, memory: 64Mi }
        limits: { memory: 128Mi }
  containers:
    -
      name: delete
      image: "flotilla:0.5.0"
      imagePullPolicy: IfNotPresent
      args: ["admin","topics","mq-flotilla-helm-test","--delete"]
      env:
        - { name: FLOTILLA_HTTP, value: "mq-flotilla.messaging.svc.cluster.local:9880" }
      securityContext:
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities: { drop: [ALL] }
      resources:
        requests: { cpu: 50m, memory: 64Mi }
        limits: { memory: 128Mi }
---
# Source: flotilla/templates/jobs.yaml
apiVersion: batch/v1
kind: Job
metadata:
  name: mq-flotilla-image-must-be-pullable
  namespace: "messaging"
  labels:
    app.kubernetes.io/name: flotilla
    app.kubernetes.io/instance: "mq"
    app.kubernetes.io/component: scale
    app.kubernetes.io/version: "0.5.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: flotilla-0.5.0
  annotations:
    helm.sh/hook: pre-upgrade,pre-rollback
    helm.sh/hook-weight: "-2"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    # Lets Helm 4 print the log of a failed job.
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  # Also bounds an unschedulable pod, whose own deadline starts only once it is scheduled.
  activeDeadlineSeconds: 210
  template:
    metadata:
      labels:
        app.kubernetes.io/name: flotilla
        app.kubernetes.io/instance: "mq"
        app.kubernetes.io/component: scale
    spec:
      restartPolicy: Never
      # Expires before the job's deadline, which would delete the pod and its diagnostics.
      activeDeadlineSeconds: 30
      automountServiceAccountToken: false
      # Otherwise a Service named `flotilla` injects variables that look like configuration keys.
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      containers:
        -
          name: scale
          image: "flotilla:0.5.0"
          imagePullPolicy: IfNotPresent
          args: ["--version"]
          env:
            - { name: FLOTILLA_HTTP, value: "mq-flotilla.messaging.svc.cluster.local:9880" }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          resources:
            requests: { cpu: 50m, memory: 64Mi }
            limits: { memory: 128Mi }
---
# Source: flotilla/templates/jobs.yaml
apiVersion: batch/v1
kind: Job
metadata:
  name: mq-flotilla-upgrade-check
  namespace: "messaging"
  labels:
    app.kubernetes.io/name: flotilla
    app.kubernetes.io/instance: "mq"
    app.kubernetes.io/component: scale
    app.kubernetes.io/version: "0.5.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: flotilla-0.5.0
  annotations:
    helm.sh/hook: pre-upgrade
    helm.sh/hook-weight: "-1"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    # Lets Helm 4 print the log of a failed job.
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  # Also bounds an unschedulable pod, whose own deadline starts only once it is scheduled.
  activeDeadlineSeconds: 420
  template:
    metadata:
      labels:
        app.kubernetes.io/name: flotilla
        app.kubernetes.io/instance: "mq"
        app.kubernetes.io/component: scale
    spec:
      restartPolicy: Never
      # Expires before the job's deadline, which would delete the pod and its diagnostics.
      activeDeadlineSeconds: 240
      automountServiceAccountToken: false
      # Otherwise a Service named `flotilla` injects variables that look like configuration keys.
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      containers:
        -
          name: scale
          image: "flotilla:0.5.0"
          imagePullPolicy: IfNotPresent
          args: ["admin","whole","--wait","120s","--if-any"]
          env:
            - { name: FLOTILLA_HTTP, value: "mq-flotilla.messaging.svc.cluster.local:9880" }
            - {"name":"FLOTILLA_CHECK_VERSION","value":"true"}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          resources:
            requests: { cpu: 50m, memory: 64Mi }
            limits: { memory: 128Mi }
---
# Source: flotilla/templates/jobs.yaml
apiVersion: batch/v1
kind: Job
metadata:
  name: mq-flotilla-scale-before
  namespace: "messaging"
  labels:
    app.kubernetes.io/name: flotilla
    app.kubernetes.io/instance: "mq"
    app.kubernetes.io/component: scale
    app.kubernetes.io/version: "0.5.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: flotilla-0.5.0
  annotations:
    helm.sh/hook: pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    # Lets Helm 4 print the log of a failed job.
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 2
  activeDeadlineSeconds: 86400
  template:
    metadata:
      labels:
        app.kubernetes.io/name: flotilla
        app.kubernetes.io/instance: "mq"
        app.kubernetes.io/component: scale
    spec:
      restartPolicy: Never
      automountServiceAccountToken: false
      # Otherwise a Service named `flotilla` injects variables that look like configuration keys.
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      containers:
        -
          name: scale
          image: "flotilla:0.5.0"
          imagePullPolicy: IfNotPresent
          args: ["admin","scale","mq-flotilla-node","3","--if-any"]
          env:
            - { name: FLOTILLA_HTTP, value: "mq-flotilla.messaging.svc.cluster.local:9880" }
            - {"name":"FLOTILLA_CHECK_VERSION","value":"true"}
            - {"name":"FLOTILLA_SCALE_CONTROLLERS","value":"mq-flotilla-controller=3"}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          resources:
            requests: { cpu: 50m, memory: 64Mi }
            limits: { memory: 128Mi }
---
# Source: flotilla/templates/jobs.yaml
apiVersion: batch/v1
kind: Job
metadata:
  name: mq-flotilla-scale-before-rollback
  namespace: "messaging"
  labels:
    app.kubernetes.io/name: flotilla
    app.kubernetes.io/instance: "mq"
    app.kubernetes.io/component: scale
    app.kubernetes.io/version: "0.5.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: flotilla-0.5.0
  annotations:
    helm.sh/hook: pre-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    # Lets Helm 4 print the log of a failed job.
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 2
  activeDeadlineSeconds: 86400
  template:
    metadata:
      labels:
        app.kubernetes.io/name: flotilla
        app.kubernetes.io/instance: "mq"
        app.kubernetes.io/component: scale
    spec:
      restartPolicy: Never
      automountServiceAccountToken: false
      # Otherwise a Service named `flotilla` injects variables that look like configuration keys.
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      containers:
        -
          name: scale
          image: "flotilla:0.5.0"
          imagePullPolicy: IfNotPresent
          args: ["admin","scale","mq-flotilla-node","3","--if-any"]
          env:
            - { name: FLOTILLA_HTTP, value: "mq-flotilla.messaging.svc.cluster.local:9880" }
            - {"name":"FLOTILLA_CHECK_VERSION","value":"true"}
            - {"name":"FLOTILLA_SCALE_CONTROLLERS","value":"mq-flotilla-controller=3"}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          resources:
            requests: { cpu: 50m, memory: 64Mi }
            limits: { memory: 128Mi }
---
# Source: flotilla/templates/jobs.yaml
apiVersion: batch/v1
kind: Job
metadata:
  name: mq-flotilla-scale-after
  namespace: "messaging"
  labels:
    app.kubernetes.io/name: flotilla
    app.kubernetes.io/instance: "mq"
    app.kubernetes.io/component: scale
    app.kubernetes.io/version: "0.5.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: flotilla-0.5.0
  annotations:
    helm.sh/hook: post-upgrade,post-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    # Lets Helm 4 print the log of a failed job.
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 2
  activeDeadlineSeconds: 86400
  template:
    metadata:
      labels:
        app.kubernetes.io/name: flotilla
        app.kubernetes.io/instance: "mq"
        app.kubernetes.io/component: scale
    spec:
      restartPolicy: Never
      automountServiceAccountToken: false
      serviceAccountName: mq-flotilla
      # Otherwise a Service named `flotilla` injects variables that look like configuration keys.
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      containers:
        -
          name: scale
          image: "flotilla:0.5.0"
          imagePullPolicy: IfNotPresent
          args: ["admin","scale","mq-flotilla-node","3","--forget"]
          env:
            - { name: FLOTILLA_HTTP, value: "mq-flotilla.messaging.svc.cluster.local:9880" }
            - {"name":"FLOTILLA_SCALE_CONTROLLERS","value":"mq-flotilla-controller=3"}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          resources:
            requests: { cpu: 50m, memory: 64Mi }
            limits: { memory: 128Mi }

