# A port on each node, at which hosts outside Kubernetes reach the servers.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - service.yaml
