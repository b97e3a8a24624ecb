# Jobs under locks. Their namespace needs the Secret lockerd-client: the folder client from lockctl init.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - cronjob.yaml
  - pool.yaml
