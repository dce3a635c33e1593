// The names and types of the fields of Kubernetes' common kinds, by their numbers in the `generated.proto` files of
// k8s.io/api and k8s.io/apimachinery. Messages of the same shape share an entry. Kubernetes never gives a number
// another meaning, so a newer field only lacks its name.
//
// The commands read the same texts (crates/kvorum-commands/src/kubernetes/schema.rs), so keep JavaScript out of them.
//
// An entry is the name of a message, a colon, and a list of `NUMBER=NAME:TYPE`, which may go on in indented lines.
// TYPE is `int`, `bool`, `time`, `quantity`, `intOrText`, `json` or another message; without it, the field is text.
// `NAME[]` is repeated, `NAME{}` is a map with values of TYPE, and `NAME?` is left out if it is 0 or false.
// `*` in place of a name puts the fields of TYPE into the message itself. A line that starts with `#` is a comment.

/** @param {string} text */
function table(text) {
  const entries = text.matchAll(/^(\w[^:]*):(.*(?:\n .*)*)/gm);
  return Object.fromEntries(Array.from(entries, ([, name, fields]) => [name, fields]));
}

export const MESSAGES = table(`
# Common
TypeMeta: 1=apiVersion 2=kind
AnyKind: 1=metadata:Metadata
Unnamed:
Metadata: 1=name 2=generateName 3=namespace 4=selfLink 5=uid 6=resourceVersion 7=generation?:int
  8=creationTimestamp:time 9=deletionTimestamp:time 10=deletionGracePeriodSeconds:int 11=labels{} 12=annotations{}
  13=ownerReferences[]:Owner 14=finalizers[] 17=managedFields[]:Manager
Owner: 1=kind 3=name 4=uid 5=apiVersion 6=controller:bool 7=blockOwnerDeletion:bool
Manager: 1=manager 2=operation 3=apiVersion 4=time:time 6=fieldsType 7=fieldsV1:json 8=subresource
Name: 1=name
NameAndValue: 1=name 2=value
Reference: 1=kind 2=namespace 3=name 4=uid 5=apiVersion 6=resourceVersion 7=fieldPath
TypedReference: 1=apiGroup 2=kind 3=name 4=namespace
Selector: 1=matchLabels{} 2=matchExpressions[]:Requirement
Requirement: 1=key 2=operator 3=values[]
Condition: 1=type 2=status 3=observedGeneration?:int 4=lastTransitionTime:time 5=reason 6=message
ProbedCondition: 1=type 2=status 3=lastProbeTime:time 4=lastTransitionTime:time 5=reason 6=message
  7=observedGeneration?:int
Resources: 1=limits{}:quantity 2=requests{}:quantity 3=claims[]:ResourceClaim
ResourceClaim: 1=name 2=request

# Containers
Container: 1=name 2=image 3=command[] 4=args[] 5=workingDir 6=ports[]:ContainerPort 7=env[]:Variable
  8=resources:Resources 9=volumeMounts[]:Mount 10=livenessProbe:Probe 11=readinessProbe:Probe 12=lifecycle:Lifecycle
  13=terminationMessagePath 14=imagePullPolicy 15=securityContext:ContainerSecurity 16=stdin?:bool 17=stdinOnce?:bool
  18=tty?:bool 19=envFrom[]:VariablesFrom 20=terminationMessagePolicy 21=volumeDevices[]:Device 22=startupProbe:Probe
  23=resizePolicy[]:ResizePolicy 24=restartPolicy 25=restartPolicyRules[]:RestartRule
EphemeralContainer: 1=*:Container 2=targetContainerName
ContainerPort: 1=name 2=hostPort?:int 3=containerPort:int 4=protocol 5=hostIP
Variable: 1=name 2=value 3=valueFrom:VariableSource
VariableSource: 1=fieldRef:FieldReference 2=resourceFieldRef:ResourceReference 3=configMapKeyRef:KeyReference
  4=secretKeyRef:KeyReference 5=fileKeyRef:FileReference
FieldReference: 1=apiVersion 2=fieldPath
ResourceReference: 1=containerName 2=resource 3=divisor:quantity
KeyReference: 1=*:Name 2=key 3=optional:bool
FileReference: 1=volumeName 2=path 3=key 4=optional:bool
VariablesFrom: 1=prefix 2=configMapRef:OptionalName 3=secretRef:OptionalName
OptionalName: 1=*:Name 2=optional:bool
Mount: 1=name 2=readOnly?:bool 3=mountPath 4=subPath 5=mountPropagation 6=subPathExpr 7=recursiveReadOnly
Device: 1=name 2=devicePath
ResizePolicy: 1=resourceName 2=restartPolicy
RestartRule: 1=action 2=exitCodes:ExitCodes
ExitCodes: 1=operator 2=values[]:int
Probe: 1=*:ProbeAction 2=initialDelaySeconds?:int 3=timeoutSeconds:int 4=periodSeconds:int 5=successThreshold:int
  6=failureThreshold:int 7=terminationGracePeriodSeconds:int
ProbeAction: 1=exec:Exec 2=httpGet:HttpGet 3=tcpSocket:TcpSocket 4=grpc:Grpc
Lifecycle: 1=postStart:Hook 2=preStop:Hook 3=stopSignal
Hook: 1=exec:Exec 2=httpGet:HttpGet 3=tcpSocket:TcpSocket 4=sleep:Sleep
Exec: 1=command[]
HttpGet: 1=path 2=port:intOrText 3=host 4=scheme 5=httpHeaders[]:NameAndValue
TcpSocket: 1=port:intOrText 2=host
Grpc: 1=port:int 2=service
Sleep: 1=seconds:int
ContainerSecurity: 1=capabilities:Capabilities 2=privileged:bool 3=seLinuxOptions:SeLinux 4=runAsUser:int
  5=runAsNonRoot:bool 6=readOnlyRootFilesystem:bool 7=allowPrivilegeEscalation:bool 8=runAsGroup:int 9=procMount
  10=windowsOptions:Windows 11=seccompProfile:Profile 12=appArmorProfile:Profile
Capabilities: 1=add[] 2=drop[]
SeLinux: 1=user 2=role 3=type 4=level
Windows: 1=gmsaCredentialSpecName 2=gmsaCredentialSpec 3=runAsUserName 4=hostProcess:bool
Profile: 1=type 2=localhostProfile
ContainerStatus: 1=name 2=state:State 3=lastState:State 4=ready:bool 5=restartCount:int 6=image 7=imageID 8=containerID
  9=started:bool 10=allocatedResources{}:quantity 11=resources:Resources 12=volumeMounts[]:MountStatus 13=user:User
  14=allocatedResourcesStatus[]:ResourceStatus 15=stopSignal
State: 1=waiting:Waiting 2=running:Running 3=terminated:Terminated
Waiting: 1=reason 2=message
Running: 1=startedAt:time
Terminated: 1=exitCode:int 2=signal?:int 3=reason 4=message 5=startedAt:time 6=finishedAt:time 7=containerID
MountStatus: 1=name 2=mountPath 3=readOnly?:bool 4=recursiveReadOnly
User: 1=linux:LinuxUser
LinuxUser: 1=uid:int 2=gid:int 3=supplementalGroups[]:int
ResourceStatus: 1=name 2=resources[]:ResourceHealth
ResourceHealth: 1=resourceID 2=health 6=message

# Pods
PodTemplate: 1=metadata:Metadata 2=spec:PodSpec
PodSpec: 1=volumes[]:Volume 2=containers[]:Container 3=restartPolicy 4=terminationGracePeriodSeconds:int
  5=activeDeadlineSeconds:int 6=dnsPolicy 7=nodeSelector{} 8=serviceAccountName 9=serviceAccount 10=nodeName
  11=hostNetwork?:bool 12=hostPID?:bool 13=hostIPC?:bool 14=securityContext:PodSecurity 15=imagePullSecrets[]:Name
  16=hostname 17=subdomain 18=affinity:Affinity 19=schedulerName 20=initContainers[]:Container
  21=automountServiceAccountToken:bool 22=tolerations[]:Toleration 23=hostAliases[]:HostAlias 24=priorityClassName
  25=priority:int 26=dnsConfig:Dns 27=shareProcessNamespace:bool 28=readinessGates[]:ReadinessGate 29=runtimeClassName
  30=enableServiceLinks:bool 31=preemptionPolicy 32=overhead{}:quantity 33=topologySpreadConstraints[]:Spread
  34=ephemeralContainers[]:EphemeralContainer 35=setHostnameAsFQDN:bool 36=os:Name 37=hostUsers:bool
  38=schedulingGates[]:Name 39=resourceClaims[]:PodClaim 40=resources:Resources 41=hostnameOverride
PodSecurity: 1=seLinuxOptions:SeLinux 2=runAsUser:int 3=runAsNonRoot:bool 4=supplementalGroups[]:int 5=fsGroup:int
  6=runAsGroup:int 7=sysctls[]:NameAndValue 8=windowsOptions:Windows 9=fsGroupChangePolicy 10=seccompProfile:Profile
  11=appArmorProfile:Profile 12=supplementalGroupsPolicy 13=seLinuxChangePolicy
Affinity: 1=nodeAffinity:NodeAffinity 2=podAffinity:PodAffinity 3=podAntiAffinity:PodAffinity
NodeAffinity: 1=requiredDuringSchedulingIgnoredDuringExecution:NodeSelector
  2=preferredDuringSchedulingIgnoredDuringExecution[]:WeightedNodeTerm
NodeSelector: 1=nodeSelectorTerms[]:NodeTerm
NodeTerm: 1=matchExpressions[]:Requirement 2=matchFields[]:Requirement
WeightedNodeTerm: 1=weight:int 2=preference:NodeTerm
PodAffinity: 1=requiredDuringSchedulingIgnoredDuringExecution[]:PodTerm
  2=preferredDuringSchedulingIgnoredDuringExecution[]:WeightedPodTerm
PodTerm: 1=labelSelector:Selector 2=namespaces[] 3=topologyKey 4=namespaceSelector:Selector 5=matchLabelKeys[]
  6=mismatchLabelKeys[]
WeightedPodTerm: 1=weight:int 2=podAffinityTerm:PodTerm
Toleration: 1=key 2=operator 3=value 4=effect 5=tolerationSeconds:int
HostAlias: 1=ip 2=hostnames[]
Dns: 1=nameservers[] 2=searches[] 3=options[]:NameAndValue
ReadinessGate: 1=conditionType
Spread: 1=maxSkew:int 2=topologyKey 3=whenUnsatisfiable 4=labelSelector:Selector 5=minDomains:int 6=nodeAffinityPolicy
  7=nodeTaintsPolicy 8=matchLabelKeys[]
PodClaim: 1=name 3=resourceClaimName 4=resourceClaimTemplateName
PodStatus: 1=phase 2=conditions[]:ProbedCondition 3=message 4=reason 5=hostIP 6=podIP 7=startTime:time
  8=containerStatuses[]:ContainerStatus 9=qosClass 10=initContainerStatuses[]:ContainerStatus 11=nominatedNodeName
  12=podIPs[]:Ip 13=ephemeralContainerStatuses[]:ContainerStatus 14=resize 15=resourceClaimStatuses[]:PodClaimStatus
  16=hostIPs[]:Ip 17=observedGeneration?:int 19=allocatedResources{}:quantity 20=resources:Resources
PodClaimStatus: 1=name 2=resourceClaimName
Ip: 1=ip

# Volumes. The settings of the drivers that CSI has replaced keep their numbers.
Volume: 1=name 2=*:VolumeSource
VolumeSource: 1=hostPath:HostPath 2=emptyDir:EmptyDir 3=gcePersistentDisk:Unnamed 4=awsElasticBlockStore:Unnamed
  6=secret:SecretVolume 7=nfs:Nfs 8=iscsi:Unnamed 10=persistentVolumeClaim:ClaimVolume 11=rbd:Unnamed 13=cinder:Unnamed
  14=cephfs:Unnamed 16=downwardAPI:DownwardApi 17=fc:Unnamed 18=azureFile:Unnamed 19=configMap:Files
  20=vsphereVolume:Unnamed 22=azureDisk:Unnamed 26=projected:Projected 28=csi:CsiVolume 29=ephemeral:Ephemeral
  30=image:ImageVolume
HostPath: 1=path 2=type
EmptyDir: 1=medium 2=sizeLimit:quantity
SecretVolume: 1=secretName 2=items[]:File 3=defaultMode:int 4=optional:bool
Files: 1=*:Name 2=items[]:File 3=defaultMode:int 4=optional:bool
File: 1=key 2=path 3=mode:int
Nfs: 1=server 2=path 3=readOnly?:bool
ClaimVolume: 1=claimName 2=readOnly?:bool
DownwardApi: 1=items[]:DownwardFile 2=defaultMode:int
DownwardFile: 1=path 2=fieldRef:FieldReference 3=resourceFieldRef:ResourceReference 4=mode:int
Projected: 1=sources[]:Projection 2=defaultMode:int
Projection: 1=secret:Files 2=downwardAPI:DownwardApi 3=configMap:Files 4=serviceAccountToken:Token
  5=clusterTrustBundle:TrustBundle
Token: 1=audience 2=expirationSeconds:int 3=path
TrustBundle: 1=name 2=signerName 3=labelSelector:Selector 4=path 5=optional:bool
CsiVolume: 1=driver 2=readOnly:bool 3=fsType 4=volumeAttributes{} 5=nodePublishSecretRef:Name
Ephemeral: 1=volumeClaimTemplate:Claim
ImageVolume: 1=reference 2=pullPolicy
Claim: 1=metadata:Metadata 2=spec:ClaimSpec 3=status:ClaimStatus
ClaimSpec: 1=accessModes[] 2=resources:Resources 3=volumeName 4=selector:Selector 5=storageClassName 6=volumeMode
  7=dataSource:TypedReference 8=dataSourceRef:TypedReference 9=volumeAttributesClassName
ClaimStatus: 1=phase 2=accessModes[] 3=capacity{}:quantity 4=conditions[]:ProbedCondition
  5=allocatedResources{}:quantity 7=allocatedResourceStatuses{} 8=currentVolumeAttributesClassName
  9=modifyVolumeStatus:ModifyStatus
ModifyStatus: 1=targetVolumeAttributesClassName 2=status
PersistentSpec: 1=capacity{}:quantity 2=*:PersistentSource 3=accessModes[] 4=claimRef:Reference
  5=persistentVolumeReclaimPolicy 6=storageClassName 7=mountOptions[] 8=volumeMode 9=nodeAffinity:VolumeAffinity
  10=volumeAttributesClassName
PersistentSource: 1=gcePersistentDisk:Unnamed 2=awsElasticBlockStore:Unnamed 3=hostPath:HostPath 5=nfs:Nfs 6=rbd:Unnamed
  7=iscsi:Unnamed 8=cinder:Unnamed 9=cephfs:Unnamed 10=fc:Unnamed 13=azureFile:Unnamed 14=vsphereVolume:Unnamed
  16=azureDisk:Unnamed 20=local:Local 22=csi:PersistentCsi
Local: 1=path 2=fsType
PersistentCsi: 1=driver 2=volumeHandle 3=readOnly?:bool 4=fsType 5=volumeAttributes{}
  6=controllerPublishSecretRef:SecretReference 7=nodeStageSecretRef:SecretReference
  8=nodePublishSecretRef:SecretReference 9=controllerExpandSecretRef:SecretReference
  10=nodeExpandSecretRef:SecretReference
SecretReference: 1=name 2=namespace
VolumeAffinity: 1=required:NodeSelector
PersistentStatus: 1=phase 2=message 3=reason 4=lastPhaseTransitionTime:time
Topology: 1=matchLabelExpressions[]:TopologyLabel
TopologyLabel: 1=key 2=values[]

# Workloads
DeploymentSpec: 1=replicas:int 2=selector:Selector 3=template:PodTemplate 4=strategy:Strategy 5=minReadySeconds?:int
  6=revisionHistoryLimit:int 7=paused?:bool 9=progressDeadlineSeconds:int
Strategy: 1=type 2=rollingUpdate:RollingUpdate
RollingUpdate: 1=maxUnavailable:intOrText 2=maxSurge:intOrText
DeploymentStatus: 1=observedGeneration?:int 2=replicas:int 3=updatedReplicas?:int 4=availableReplicas?:int
  5=unavailableReplicas?:int 6=conditions[]:DeploymentCondition 7=readyReplicas?:int 8=collisionCount:int
  9=terminatingReplicas:int
DeploymentCondition: 1=type 2=status 4=reason 5=message 6=lastUpdateTime:time 7=lastTransitionTime:time
SetCondition: 1=type 2=status 3=lastTransitionTime:time 4=reason 5=message
ReplicaSetSpec: 1=replicas:int 2=selector:Selector 3=template:PodTemplate 4=minReadySeconds?:int
ReplicaSetStatus: 1=replicas:int 2=fullyLabeledReplicas?:int 3=observedGeneration?:int 4=readyReplicas?:int
  5=availableReplicas?:int 6=conditions[]:SetCondition 7=terminatingReplicas:int
StatefulSetSpec: 1=replicas:int 2=selector:Selector 3=template:PodTemplate 4=volumeClaimTemplates[]:Claim 5=serviceName
  6=podManagementPolicy 7=updateStrategy:StatefulStrategy 8=revisionHistoryLimit:int 9=minReadySeconds?:int
  10=persistentVolumeClaimRetentionPolicy:Retention 11=ordinals:Ordinals
StatefulStrategy: 1=type 2=rollingUpdate:StatefulUpdate
StatefulUpdate: 1=partition:int 2=maxUnavailable:intOrText
Retention: 1=whenDeleted 2=whenScaled
Ordinals: 1=start:int
StatefulSetStatus: 1=observedGeneration?:int 2=replicas:int 3=readyReplicas?:int 4=currentReplicas?:int
  5=updatedReplicas?:int 6=currentRevision 7=updateRevision 9=collisionCount:int 10=conditions[]:SetCondition
  11=availableReplicas:int
DaemonSetSpec: 1=selector:Selector 2=template:PodTemplate 3=updateStrategy:Strategy 4=minReadySeconds?:int
  6=revisionHistoryLimit:int
DaemonSetStatus: 1=currentNumberScheduled:int 2=numberMisscheduled:int 3=desiredNumberScheduled:int 4=numberReady:int
  5=observedGeneration?:int 6=updatedNumberScheduled?:int 7=numberAvailable?:int 8=numberUnavailable?:int
  9=collisionCount:int 10=conditions[]:SetCondition
JobSpec: 1=parallelism:int 2=completions:int 3=activeDeadlineSeconds:int 4=selector:Selector 5=manualSelector:bool
  6=template:PodTemplate 7=backoffLimit:int 8=ttlSecondsAfterFinished:int 9=completionMode 10=suspend:bool
  11=podFailurePolicy:FailurePolicy 12=backoffLimitPerIndex:int 13=maxFailedIndexes:int 14=podReplacementPolicy
  15=managedBy 16=successPolicy:SuccessPolicy
FailurePolicy: 1=rules[]:FailureRule
FailureRule: 1=action 2=onExitCodes:FailureCodes 3=onPodConditions[]:Condition
FailureCodes: 1=containerName 2=operator 3=values[]:int
SuccessPolicy: 1=rules[]:SuccessRule
SuccessRule: 1=succeededIndexes 2=succeededCount:int
JobStatus: 1=conditions[]:ProbedCondition 2=startTime:time 3=completionTime:time 4=active?:int 5=succeeded?:int
  6=failed?:int 7=completedIndexes 8=uncountedTerminatedPods:Uncounted 9=ready:int 10=failedIndexes 11=terminating:int
Uncounted: 1=succeeded[] 2=failed[]
CronJobSpec: 1=schedule 2=startingDeadlineSeconds:int 3=concurrencyPolicy 4=suspend:bool 5=jobTemplate:JobTemplate
  6=successfulJobsHistoryLimit:int 7=failedJobsHistoryLimit:int 8=timeZone
JobTemplate: 1=metadata:Metadata 2=spec:JobSpec
CronJobStatus: 1=active[]:Reference 4=lastScheduleTime:time 5=lastSuccessfulTime:time
BudgetSpec: 1=minAvailable:intOrText 2=selector:Selector 3=maxUnavailable:intOrText 4=unhealthyPodEvictionPolicy
BudgetStatus: 1=observedGeneration?:int 2=disruptedPods{}:time 3=disruptionsAllowed:int 4=currentHealthy:int
  5=desiredHealthy:int 6=expectedPods:int 7=conditions[]:Condition

# Network
ServiceSpec: 1=ports[]:ServicePort 2=selector{} 3=clusterIP 4=type 5=externalIPs[] 7=sessionAffinity 8=loadBalancerIP
  9=loadBalancerSourceRanges[] 10=externalName 11=externalTrafficPolicy 12=healthCheckNodePort?:int
  13=publishNotReadyAddresses?:bool 14=sessionAffinityConfig:SessionAffinity 17=ipFamilyPolicy 18=clusterIPs[]
  19=ipFamilies[] 20=allocateLoadBalancerNodePorts:bool 21=loadBalancerClass 22=internalTrafficPolicy
  23=trafficDistribution
ServicePort: 1=name 2=protocol 3=port:int 4=targetPort:intOrText 5=nodePort?:int 6=appProtocol
SessionAffinity: 1=clientIP:Timeout
Timeout: 1=timeoutSeconds:int
ServiceStatus: 1=loadBalancer:Balancer 2=conditions[]:Condition
Balancer: 1=ingress[]:BalancerAddress
BalancerAddress: 1=ip 2=hostname 3=ipMode 4=ports[]:BalancerPort
BalancerPort: 1=port:int 2=protocol 3=error
Subset: 1=addresses[]:SubsetAddress 2=notReadyAddresses[]:SubsetAddress 3=ports[]:SubsetPort
SubsetAddress: 1=ip 2=targetRef:Reference 3=hostname 4=nodeName
SubsetPort: 1=name 2=port:int 3=protocol 4=appProtocol
Endpoint: 1=addresses[] 2=conditions:EndpointState 3=hostname 4=targetRef:Reference 5=deprecatedTopology{} 6=nodeName
  7=zone 8=hints:Hints
EndpointState: 1=ready:bool 2=serving:bool 3=terminating:bool
Hints: 1=forZones[]:Name 2=forNodes[]:Name
SlicePort: 1=name 2=protocol 3=port:int 4=appProtocol
IngressSpec: 1=defaultBackend:Backend 2=tls[]:IngressTls 3=rules[]:IngressRule 4=ingressClassName
Backend: 3=resource:TypedReference 4=service:BackendService
BackendService: 1=name 2=port:BackendPort
BackendPort: 1=name 2=number?:int
IngressTls: 1=hosts[] 2=secretName
IngressRule: 1=host 2=*:IngressHttp
IngressHttp: 1=http:IngressPaths
IngressPaths: 1=paths[]:IngressPath
IngressPath: 1=path 2=backend:Backend 3=pathType
PolicySpec: 1=podSelector:Selector 2=ingress[]:PolicyIngress 3=egress[]:PolicyEgress 4=policyTypes[]
PolicyIngress: 1=ports[]:PolicyPort 2=from[]:PolicyPeer
PolicyEgress: 1=ports[]:PolicyPort 2=to[]:PolicyPeer
PolicyPort: 1=protocol 2=port:intOrText 3=endPort:int
PolicyPeer: 1=podSelector:Selector 2=namespaceSelector:Selector 3=ipBlock:IpBlock
AddressSpec: 1=parentRef:AddressParent
AddressParent: 1=group 2=resource 3=namespace 4=name
IpBlock: 1=cidr 2=except[]

# Cluster
NodeSpec: 1=podCIDR 2=externalID 3=providerID 4=unschedulable?:bool 5=taints[]:Taint 7=podCIDRs[]
Taint: 1=key 2=value 3=effect 4=timeAdded:time
NodeStatus: 1=capacity{}:quantity 2=allocatable{}:quantity 3=phase 4=conditions[]:NodeCondition
  5=addresses[]:NodeAddress 6=daemonEndpoints:Daemons 7=nodeInfo:NodeInfo 8=images[]:Image 9=volumesInUse[]
  10=volumesAttached[]:Device 12=runtimeHandlers[]:Runtime 13=features:NodeFeatures 14=declaredFeatures[]
NodeCondition: 1=type 2=status 3=lastHeartbeatTime:time 4=lastTransitionTime:time 5=reason 6=message
NodeAddress: 1=type 2=address
Daemons: 1=kubeletEndpoint:Daemon
Daemon: 1=Port:int
NodeInfo: 1=machineID 2=systemUUID 3=bootID 4=kernelVersion 5=osImage 6=containerRuntimeVersion 7=kubeletVersion
  8=kubeProxyVersion 9=operatingSystem 10=architecture 11=swap:Swap
Swap: 1=capacity:int
Image: 1=names[] 2=sizeBytes:int
Runtime: 1=name 2=features:RuntimeFeatures
RuntimeFeatures: 1=recursiveReadOnlyMounts:bool 2=userNamespaces:bool
NodeFeatures: 1=supplementalGroupsPolicy:bool
NamespaceSpec: 1=finalizers[]
NamespaceStatus: 1=phase 2=conditions[]:Condition
EventSource: 1=component 2=host
EventSeries: 1=count:int 2=lastObservedTime:time
LeaseSpec: 1=holderIdentity 2=leaseDurationSeconds:int 3=acquireTime:time 4=renewTime:time 5=leaseTransitions:int
  6=strategy 7=preferredHolder
Rule: 1=verbs[] 2=apiGroups[] 3=resources[] 4=resourceNames[] 5=nonResourceURLs[]
Aggregation: 1=clusterRoleSelectors[]:Selector
Subject: 1=kind 2=apiGroup 3=name 4=namespace
`);

/** The fields beside `metadata`, by `apiVersion` and `kind`. */
export const KINDS = table(`
v1 ConfigMap: 2=data{} 3=binaryData{} 4=immutable:bool
v1 Endpoints: 2=subsets[]:Subset
v1 Event: 2=involvedObject:Reference 3=reason 4=message 5=source:EventSource 6=firstTimestamp:time 7=lastTimestamp:time
  8=count?:int 9=type 10=eventTime:time 11=series:EventSeries 12=action 13=related:Reference 14=reportingComponent
  15=reportingInstance
v1 Namespace: 2=spec:NamespaceSpec 3=status:NamespaceStatus
v1 Node: 2=spec:NodeSpec 3=status:NodeStatus
v1 PersistentVolume: 2=spec:PersistentSpec 3=status:PersistentStatus
v1 PersistentVolumeClaim: 2=spec:ClaimSpec 3=status:ClaimStatus
v1 Pod: 2=spec:PodSpec 3=status:PodStatus
v1 Secret: 2=data{} 3=type 4=stringData{} 5=immutable:bool
v1 Service: 2=spec:ServiceSpec 3=status:ServiceStatus
v1 ServiceAccount: 2=secrets[]:Reference 3=imagePullSecrets[]:Name 4=automountServiceAccountToken:bool
apps/v1 ControllerRevision: 2=data:json 3=revision:int
apps/v1 DaemonSet: 2=spec:DaemonSetSpec 3=status:DaemonSetStatus
apps/v1 Deployment: 2=spec:DeploymentSpec 3=status:DeploymentStatus
apps/v1 ReplicaSet: 2=spec:ReplicaSetSpec 3=status:ReplicaSetStatus
apps/v1 StatefulSet: 2=spec:StatefulSetSpec 3=status:StatefulSetStatus
batch/v1 CronJob: 2=spec:CronJobSpec 3=status:CronJobStatus
batch/v1 Job: 2=spec:JobSpec 3=status:JobStatus
coordination.k8s.io/v1 Lease: 2=spec:LeaseSpec
discovery.k8s.io/v1 EndpointSlice: 2=endpoints[]:Endpoint 3=ports[]:SlicePort 4=addressType
networking.k8s.io/v1 IPAddress: 2=spec:AddressSpec
networking.k8s.io/v1beta1 IPAddress: 2=spec:AddressSpec
networking.k8s.io/v1 Ingress: 2=spec:IngressSpec 3=status:ServiceStatus
networking.k8s.io/v1 NetworkPolicy: 2=spec:PolicySpec
policy/v1 PodDisruptionBudget: 2=spec:BudgetSpec 3=status:BudgetStatus
rbac.authorization.k8s.io/v1 ClusterRole: 2=rules[]:Rule 3=aggregationRule:Aggregation
rbac.authorization.k8s.io/v1 ClusterRoleBinding: 2=subjects[]:Subject 3=roleRef:TypedReference
rbac.authorization.k8s.io/v1 Role: 2=rules[]:Rule
rbac.authorization.k8s.io/v1 RoleBinding: 2=subjects[]:Subject 3=roleRef:TypedReference
scheduling.k8s.io/v1 PriorityClass: 2=value:int 3=globalDefault?:bool 4=description 5=preemptionPolicy
storage.k8s.io/v1 StorageClass: 2=provisioner 3=parameters{} 4=reclaimPolicy 5=mountOptions[]
  6=allowVolumeExpansion:bool 7=volumeBindingMode 8=allowedTopologies[]:Topology
`);
