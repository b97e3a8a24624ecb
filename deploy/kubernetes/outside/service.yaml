# Locks need a key. Without one, the HTTP port shows only health and metrics.
apiVersion: v1
kind: Service
metadata:
  name: outside
  namespace: lockerd
spec:
  type: NodePort
  selector: {app.kubernetes.io/name: lockerd, app.kubernetes.io/component: server}
  ports:
    - {name: locks, port: 1751, nodePort: 31751}
    - {name: http, port: 1755, nodePort: 31755}
