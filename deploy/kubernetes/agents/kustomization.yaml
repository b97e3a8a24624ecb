# One agent on each node. It watches the processes of all pods there, which need no contact with it.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - agents.yaml
