# Three pods compete for two licences. A host outside Kubernetes shares them with:
#   lockersh --lock licence --slots 2 -- ./simulate
apiVersion: batch/v1
kind: Job
metadata:
  name: simulate
spec:
  completions: 3
  parallelism: 3
  template:
    spec:
      restartPolicy: Never
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 1000
        seccompProfile: {type: RuntimeDefault}
      initContainers:
        - name: lockerd-copy
          image: localhost/lockerd:1
          command: [lockerd-copy, /lockerd]
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          volumeMounts:
            - {name: lockerd, mountPath: /lockerd}
      containers:
        - name: simulate
          image: busybox:1.37
          # lockersh comes first, and no shell runs it: as the container's first process, it leaves evidence of its end.
          command: [/lockerd/lockersh, --lock=licence, --slots=2, --]
          args: [sh, -c, 'echo "this pod has licence $LOCKER_SLOTS"; sleep 5']
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          volumeMounts:
            - {name: lockerd, mountPath: /lockerd, readOnly: true}
            - {name: lockerd-client, mountPath: /etc/lockerd, readOnly: true}
      volumes:
        - name: lockerd
          emptyDir: {}
        - name: lockerd-client
          secret: {secretName: lockerd-client}
