# Agents need privileges, so they do not share the namespace of the servers and their key.
apiVersion: v1
kind: Namespace
metadata:
  name: lockerd-agents
  labels:
    pod-security.kubernetes.io/enforce: privileged
    pod-security.kubernetes.io/warn: privileged
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: agent
  namespace: lockerd-agents
spec:
  selector:
    matchLabels: {app.kubernetes.io/name: lockerd, app.kubernetes.io/component: agent}
  template:
    metadata:
      labels: {app.kubernetes.io/name: lockerd, app.kubernetes.io/component: agent}
    spec:
      hostPID: true # shows the processes of all pods
      hostNetwork: true # gives the agent the node's name, and the address by which a reboot is recognised
      dnsPolicy: ClusterFirstWithHostNet
      automountServiceAccountToken: false
      enableServiceLinks: false
      nodeSelector: {kubernetes.io/os: linux}
      tolerations:
        - operator: Exists
      containers:
        - name: lockerd
          image: localhost/lockerd:1
          args:
            - --config=/etc/lockerd/lockerd.toml
            - --advertise=$(NODE_IP)
            - --host=localhost # the image would open port 1751 to other hosts
            - --socket=off
          env:
            - name: NODE_IP
              valueFrom: {fieldRef: {fieldPath: status.hostIP}}
          securityContext:
            runAsUser: 0
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            # The kernel tells only a possible tracer to which container a process belongs.
            capabilities: {drop: [ALL], add: [SYS_PTRACE]}
            appArmorProfile: {type: Unconfined}
          resources:
            requests: {cpu: 50m, memory: 32Mi}
            limits: {memory: 256Mi}
          readinessProbe:
            httpGet: {host: 127.0.0.1, path: /readyz, port: 1755}
            periodSeconds: 10
            timeoutSeconds: 5
          volumeMounts:
            - {name: config, mountPath: /etc/lockerd, readOnly: true}
            - {name: run, mountPath: /run/lockerd}
            # These two let the agent free the locks of the node's earlier boots.
            - {name: data, mountPath: /var/lib/lockerd}
            - {name: machine-id, mountPath: /etc/machine-id, readOnly: true}
      volumes:
        - name: config # the folder agent from lockctl init
          secret: {secretName: agent, defaultMode: 0400}
        - name: run
          emptyDir: {}
        - name: data
          hostPath: {path: /var/lib/lockerd-agent, type: DirectoryOrCreate}
        - name: machine-id
          hostPath: {path: /etc/machine-id, type: File}
