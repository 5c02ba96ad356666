# Each server has a StatefulSet of its own: the pods of one set share their Secrets, and so would know each other's keys.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: @PROJECT@
spec:
  minAvailable: @NEEDED@
  selector:
    matchLabels: {app.kubernetes.io/instance: @PROJECT@}
@SETS@
