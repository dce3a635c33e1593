# This continues the manual's ClusterConfiguration, for one slow machine without a registry.
imageRepository: localhost
encryptionAlgorithm: ECDSA-P256
apiServer:
  # The images of the control plane find their binaries in the payload.
  extraVolumes: &volumes [{name: payload, hostPath: /payload, mountPath: /payload, readOnly: true}]
  extraEnvs: &variables [{name: GOGC, value: "400"}]
controllerManager:
  extraVolumes: *volumes
  extraEnvs: *variables
  extraArgs: [{name: leader-elect, value: "false"}, {name: node-monitor-grace-period, value: 10m}]
scheduler:
  extraVolumes: *volumes
  extraEnvs: *variables
  extraArgs: [{name: leader-elect, value: "false"}]
# A part that needs these two runs them as services of the node.
dns: {disabled: true}
proxy: {disabled: true}
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
localAPIEndpoint: {advertiseAddress: 10.0.0.1}
nodeRegistration:
  taints: []
  imagePullPolicy: Never
  ignorePreflightErrors: [NumCPU, SystemVerification]
patches: {directory: /payload/node/patches}
timeouts: {kubernetesAPICall: 5m}
---
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
cgroupDriver: cgroupfs
clusterDNS: [10.0.0.1]
