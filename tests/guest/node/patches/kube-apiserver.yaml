# The kubelet takes about as long to replace the store's pod as kubeadm's probe tolerates an outage of the store. It
# would restart the API server in some runs, which then could not show that a running API server reconnects.
spec:
  containers:
    - name: kube-apiserver
      livenessProbe: {failureThreshold: 30}
