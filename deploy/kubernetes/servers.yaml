apiVersion: v1
kind: Namespace
metadata:
  name: lockerd
  labels:
    pod-security.kubernetes.io/enforce: restricted
    pod-security.kubernetes.io/warn: restricted
---
# This gives each server a name, such as lockerd-0.servers.lockerd.svc.cluster.local.
apiVersion: v1
kind: Service
metadata:
  name: servers
  namespace: lockerd
spec:
  clusterIP: None
  publishNotReadyAddresses: true # no server is ready before they have found each other
  selector: {app.kubernetes.io/name: lockerd, app.kubernetes.io/component: server}
  ports:
    - {name: locks, port: 1751}
    - {name: http, port: 1755}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: lockerd
  namespace: lockerd
spec:
  serviceName: servers
  replicas: 3
  podManagementPolicy: Parallel # a server alone never becomes ready
  minReadySeconds: 10 # a restarted server can catch up before the next one stops
  selector:
    matchLabels: {app.kubernetes.io/name: lockerd, app.kubernetes.io/component: server}
  template:
    metadata:
      labels: {app.kubernetes.io/name: lockerd, app.kubernetes.io/component: server}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true # the image has the user 1751
        fsGroup: 1751
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app.kubernetes.io/name: lockerd, app.kubernetes.io/component: server}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app.kubernetes.io/name: lockerd, app.kubernetes.io/component: server}
      containers:
        - name: lockerd
          image: localhost/lockerd:1
          args:
            - --config=/etc/lockerd/lockerd.toml
            - --advertise=$(POD).servers.lockerd.svc.cluster.local
            - --socket=off # no job runs in this pod
          env:
            - name: POD
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
          ports:
            - {name: locks, containerPort: 1751}
            - {name: peers, containerPort: 1753}
            - {name: gossip, containerPort: 1754}
            - {name: gossip-udp, containerPort: 1754, protocol: UDP}
            - {name: http, containerPort: 1755}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          resources:
            requests: {cpu: 100m, memory: 512Mi}
            limits: {memory: 512Mi}
          startupProbe: # the server waits for its name, and reads its log
            httpGet: {path: /healthz, port: http}
            periodSeconds: 2
            failureThreshold: 300
          readinessProbe:
            httpGet: {path: /readyz, port: http}
            periodSeconds: 5
            timeoutSeconds: 5
          livenessProbe:
            httpGet: {path: /healthz, port: http}
            periodSeconds: 30
            timeoutSeconds: 10
          volumeMounts:
            - {name: config, mountPath: /etc/lockerd, readOnly: true}
            - {name: data, mountPath: /var/lib/lockerd}
            - {name: run, mountPath: /run/lockerd}
      volumes:
        - name: config # the folder server from lockctl init
          secret: {secretName: server, defaultMode: 0440}
        - name: run
          emptyDir: {}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 4Gi} # the history takes up to 1 GB
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: lockerd
  namespace: lockerd
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: lockerd, app.kubernetes.io/component: server}
