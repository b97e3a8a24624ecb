# Kubernetes may start two pods for one time of a schedule. This job still runs once, even if other
# clusters or the crontabs of hosts start it too.
apiVersion: batch/v1
kind: CronJob
metadata:
  name: report
spec:
  schedule: "0 3 * * *"
  jobTemplate:
    spec:
      backoffLimit: 0 # within the window, a second pod would skip the job, and only repeat its status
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
            - name: report
              image: busybox:1.37
              # lockersh comes first, and no shell runs it: as the container's first process, it leaves evidence of its end.
              command: [/lockerd/lockersh, --lock=report, --once=10m, --]
              args: [sh, -c, 'echo "the report has the fence $LOCKER_FENCE"']
              securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
              volumeMounts:
                - {name: lockerd, mountPath: /lockerd, readOnly: true}
                - {name: lockerd-client, mountPath: /etc/lockerd, readOnly: true}
          volumes:
            - name: lockerd
              emptyDir: {}
            - name: lockerd-client
              secret: {secretName: lockerd-client}
