# Generated from deploy/chart by `tests/run kustomize`. Do not edit.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: trellis
  labels:
    app.kubernetes.io/instance: trellis
    app.kubernetes.io/name: trellis
    app.kubernetes.io/version: 0.10.0
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: trellis
      app.kubernetes.io/instance: trellis
      app.kubernetes.io/component: server
  policyTypes:
  - Ingress
  ingress:
  - ports:
    - port: beanstalk
  - ports:
    - port: peer
    - port: admin
    from:
    - podSelector:
        matchLabels:
          app.kubernetes.io/name: trellis
          app.kubernetes.io/instance: trellis
  - ports:
    - port: admin
    from:
    - namespaceSelector:
        matchLabels:
          kubernetes.io/metadata.name: monitoring
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: trellis
  labels:
    app.kubernetes.io/instance: trellis
    app.kubernetes.io/name: trellis
    app.kubernetes.io/version: 0.10.0
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: trellis
      app.kubernetes.io/instance: trellis
      app.kubernetes.io/component: server
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: trellis
  labels:
    app.kubernetes.io/instance: trellis
    app.kubernetes.io/name: trellis
    app.kubernetes.io/version: 0.10.0
automountServiceAccountToken: false
---
apiVersion: v1
kind: Service
metadata:
  name: trellis-peers
  labels:
    app.kubernetes.io/component: peers
    app.kubernetes.io/instance: trellis
    app.kubernetes.io/name: trellis
    app.kubernetes.io/version: 0.10.0
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: trellis
    app.kubernetes.io/instance: trellis
    app.kubernetes.io/component: server
  ports:
  - name: beanstalk
    port: 11300
    targetPort: beanstalk
    appProtocol: tcp
  - name: peer
    port: 11301
    targetPort: peer
    appProtocol: tcp
  - name: admin
    port: 11302
    targetPort: admin
    appProtocol: tcp
---
apiVersion: v1
kind: Service
metadata:
  name: trellis
  labels:
    app.kubernetes.io/instance: trellis
    app.kubernetes.io/name: trellis
    app.kubernetes.io/version: 0.10.0
spec:
  type: ClusterIP
  selector:
    app.kubernetes.io/name: trellis
    app.kubernetes.io/instance: trellis
    app.kubernetes.io/component: server
  ports:
  - name: beanstalk
    port: 11300
    targetPort: beanstalk
    appProtocol: tcp
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: trellis
  labels:
    app.kubernetes.io/instance: trellis
    app.kubernetes.io/name: trellis
    app.kubernetes.io/version: 0.10.0
spec:
  serviceName: trellis-peers
  replicas: 3
  podManagementPolicy: Parallel
  minReadySeconds: 10
  updateStrategy:
    type: RollingUpdate
    rollingUpdate:
      partition: 0
  persistentVolumeClaimRetentionPolicy:
    whenDeleted: Retain
    whenScaled: Retain
  selector:
    matchLabels:
      app.kubernetes.io/name: trellis
      app.kubernetes.io/instance: trellis
      app.kubernetes.io/component: server
  template:
    metadata:
      labels:
        app.kubernetes.io/component: server
        app.kubernetes.io/instance: trellis
        app.kubernetes.io/name: trellis
      annotations:
        kubectl.kubernetes.io/default-container: trellis
        trellis-statefulset: trellis
        trellis-peers: trellis-peers
    spec:
      serviceAccountName: trellis
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 65532
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile:
          type: RuntimeDefault
      terminationGracePeriodSeconds: 300
      topologySpreadConstraints:
      - maxSkew: 1
        topologyKey: kubernetes.io/hostname
        whenUnsatisfiable: DoNotSchedule
        minDomains: 3
        nodeTaintsPolicy: Honor
        labelSelector:
          matchLabels:
            app.kubernetes.io/name: trellis
            app.kubernetes.io/instance: trellis
            app.kubernetes.io/component: server
      - maxSkew: 1
        topologyKey: topology.kubernetes.io/zone
        whenUnsatisfiable: ScheduleAnyway
        labelSelector:
          matchLabels:
            app.kubernetes.io/name: trellis
            app.kubernetes.io/instance: trellis
            app.kubernetes.io/component: server
      containers:
      - name: trellis
        args:
        - serve
        image: trellis:0.10.0
        imagePullPolicy: IfNotPresent
        terminationMessagePolicy: FallbackToLogsOnError
        securityContext:
          allowPrivilegeEscalation: false
          capabilities:
            drop:
            - ALL
          readOnlyRootFilesystem: true
        resources:
          limits:
            memory: 1Gi
          requests:
            cpu: 500m
            memory: 1Gi
        env:
        - name: POD_NAME
          valueFrom:
            fieldRef:
              fieldPath: metadata.name
        - name: TRELLIS_ADMIN_AUTH
          value: remote
        - name: TRELLIS_ADMIN_LISTEN
          value: 0.0.0.0:11302
        - name: TRELLIS_DATA_DIR
          value: /var/lib/trellis/node
        - name: TRELLIS_LISTEN
          value: 0.0.0.0
        - name: TRELLIS_PEER_LISTEN
          value: 0.0.0.0:11301
        - name: TRELLIS_REJOIN
          value: 'true'
        - name: STATEFULSET
          valueFrom:
            fieldRef:
              fieldPath: metadata.annotations['trellis-statefulset']
        - name: PEERS
          valueFrom:
            fieldRef:
              fieldPath: metadata.annotations['trellis-peers']
        - name: TRELLIS_NAME
          value: $(POD_NAME)
        - name: TRELLIS_PEER_ADDRESS
          value: $(POD_NAME).$(PEERS):11301
        - name: TRELLIS_INITIAL_MEMBERS
          value: $(STATEFULSET)-0=$(STATEFULSET)-0.$(PEERS):11301,$(STATEFULSET)-1=$(STATEFULSET)-1.$(PEERS):11301,$(STATEFULSET)-2=$(STATEFULSET)-2.$(PEERS):11301
        volumeMounts:
        - name: data
          mountPath: /var/lib/trellis
        ports:
        - name: peer
          containerPort: 11301
        - name: admin
          containerPort: 11302
        - name: beanstalk
          containerPort: 11300
        startupProbe:
          httpGet:
            path: /startupz
            port: admin
          periodSeconds: 2
          timeoutSeconds: 3
          failureThreshold: 300
        livenessProbe:
          httpGet:
            path: /livez
            port: admin
          periodSeconds: 10
          timeoutSeconds: 5
          failureThreshold: 6
        readinessProbe:
          httpGet:
            path: /readyz
            port: admin
          periodSeconds: 2
          timeoutSeconds: 2
          failureThreshold: 2
        lifecycle:
          preStop:
            exec:
              command:
              - /trellis
              - drain
              - --wait=240
  volumeClaimTemplates:
  - apiVersion: v1
    kind: PersistentVolumeClaim
    metadata:
      name: data
    spec:
      accessModes:
      - ReadWriteOnce
      resources:
        requests:
          storage: 10Gi
