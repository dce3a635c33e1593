"""The Helm chart under a kubelet. A client writes during all steps, and each step ends with a check of all members."""

import json

from chart_writes import Writer
from gateway import Json
from kubernetes import IMAGES, STEP_TIMEOUT_S, STORE_IMAGE, STORE_TAG, Node, Pod
from part import Part, require
from runner import ROOT

MEMBERS = "app.kubernetes.io/component=member"
# Five members need a volume each, and one volume is replaced.
VOLUMES = 6
# The limit is a quarter of the chart's default, so that an emulated CPU can write more data than fits into it.
MEMORY_LIMIT_MIB = 256
LOAD_MIB = 320
VALUE_KIB = 16
RANGE_READS = 200


def test(part: Part) -> None:
    part.add(ROOT / "deploy/helm/kvorum", "chart")
    part.add(part.binaries.kvorum, "bin/kvorum")
    for module in ("gateway.py", "waiting.py"):
        part.add(ROOT / "tests/cluster" / module, f"node/{module}")
    node = Node(part)
    node.boot()
    create_cluster(node)

    install(node)
    writer = Writer(node)
    writer.start()
    writer.verify(lower_memory_limit(node))
    writer.verify(scale(node, 5))
    writer.verify(scale(node, 3))
    writer.verify(replace_volume(node))
    writer.verify(load(node))


def create_cluster(node: Node) -> None:
    node.part.report("create a cluster with DNS, Services and local volumes")
    node.guest.run(f"{IMAGES} import /payload/kvorum.tar; {IMAGES} tag docker.io/library/kvorum:etcd {STORE_IMAGE}")
    node.init(STORE_TAG)
    node.start_service("coredns", "coredns -conf /payload/node/Corefile")
    node.start_service("kube-proxy", "kube-proxy --kubeconfig /etc/kubernetes/admin.conf --proxy-mode nftables")

    any_node = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "Exists"}]}
    for number in range(VOLUMES):
        # Like a new file system, the volume belongs to root and is not empty.
        node.guest.run(f"mkdir -p /volumes/{number}/lost+found")
        spec: Json = {
            "capacity": {"storage": "10Gi"},
            "accessModes": ["ReadWriteOnce"],
            "local": {"path": f"/volumes/{number}"},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [any_node]}},
        }
        node.api("/api/v1/persistentvolumes", {"metadata": {"name": f"volume-{number}"}, "spec": spec})


def install(node: Node) -> None:
    node.part.report("install")
    # With the default request, five members would not fit on one CPU.
    helm(node, "install", "image.tag=latest,resources.requests.cpu=50m")
    members = settle(node, 3)
    node.guest.run("kubectl exec kvorum-0 -- kvorum status")

    status = node.guest.run(f"cat {process(members[0])}/status")
    for restriction in ("Uid:\t65532", "CapEff:\t0000000000000000", "NoNewPrivs:\t1", "Seccomp:\t2"):
        require(restriction in status, f"a member runs without {restriction!r}:\n{status}")


def lower_memory_limit(node: Node) -> list[Pod]:
    node.part.report(f"rolling update to a memory limit of {MEMORY_LIMIT_MIB} MiB")
    old = node.pods(MEMBERS)
    helm(
        node, "upgrade", f"resources.limits.memory={MEMORY_LIMIT_MIB}Mi,resources.requests.memory={MEMORY_LIMIT_MIB}Mi"
    )
    members = settle(node, 3, *old)

    for member in members:
        node.guest.expect(f"cat {cgroup(member)}/memory.max", str(MEMORY_LIMIT_MIB << 20))
        # The member must have found the limit by itself.
        logs = f"/var/log/pods/*_{member.uid}/kvorum/*.log"
        node.guest.expect(f"grep -o 'memory: .* available' {logs}", f"memory: {MEMORY_LIMIT_MIB}MiB available")
    return members


def scale(node: Node, replicas: int) -> list[Pod]:
    old = node.pods(MEMBERS)
    node.part.report(f"scale from {len(old)} to {replicas}")
    helm(node, "upgrade", f"replicas={replicas}")
    members = settle(node, replicas)
    require(all(before.uid == after.uid for before, after in zip(old, members)), "scaling has replaced a pod")
    return members


def replace_volume(node: Node) -> list[Pod]:
    node.part.report("delete a volume")
    claim = "/api/v1/namespaces/default/persistentvolumeclaims/store-kvorum-1"
    old_volume = node.api(claim)["spec"]["volumeName"]
    old_pod = node.pods(MEMBERS)[1]

    node.guest.run("kubectl delete pvc store-kvorum-1 --wait=false; kubectl delete pod kvorum-1")
    members = settle(node, 3, old_pod)
    require(node.api(claim)["spec"]["volumeName"] != old_volume, "the member still has its old volume")
    return members


def load(node: Node) -> list[Pod]:
    node.part.report(f"write and read {LOAD_MIB} MiB under the memory limit")
    endpoints = ",".join(f"{member.address}:2379" for member in node.pods(MEMBERS))
    # The benchmark first writes all keys, with values that do not compress. It checks the values that it reads.
    data = f"--key-space {LOAD_MIB * 1024 // VALUE_KIB} --value-size {VALUE_KIB}KiB"
    calls = f"--in-flight 64 --calls-max {RANGE_READS} --warmup 0s --duration 5m"
    output = node.guest.run(f"kvorum bench range --endpoints {endpoints} {data} {calls} --output json", STEP_TIMEOUT_S)
    result = json.loads(output)
    require(result["errors"] == 0 and result["ops"] == RANGE_READS * result["range_keys"], f"requests failed: {output}")

    members = settle(node, 3)
    for member in members:
        events = memory_events(node, member)
        # The page cache counts too, so the kernel must have reclaimed memory at the limit.
        require(events["max"] != "0", f"the load has not brought {member.name} to its memory limit")
        require(events["oom"] == "0", f"{member.name} has run out of memory: {events}")
        peak_kib = int(node.guest.run(f"grep VmHWM {process(member)}/status").split()[1])
        node.part.report(f"{member.name} had at most {peak_kib // 1024} MiB resident")
    return members


def memory_events(node: Node, member: Pod) -> dict[str, str]:
    """Returns the pod's counters, which include the container's. The pod has the same limit, and may reach it first."""
    pod_cgroup = f"/sys/fs/cgroup$(cut -d: -f3 {process(member)}/cgroup)/.."
    return dict(line.split() for line in node.guest.run(f"cat {pod_cgroup}/memory.events").splitlines())


def helm(node: Node, verb: str, values: str) -> None:
    # Validation would download the API's whole schema, which is slow under emulation. deploy/helm/test validates.
    flags = "--wait --disable-openapi-validation" + (" --reuse-values" if verb == "upgrade" else "")
    node.guest.run(f"helm {verb} kvorum /payload/chart --set {values} {flags}", STEP_TIMEOUT_S)


def settle(node: Node, replicas: int, *replaced: Pod) -> list[Pod]:
    """Waits until the `replaced` pods are gone and all pods are ready, and checks that they are exactly the voters."""
    pods = node.wait_for_pods(MEMBERS, replicas, lambda pod: all(pod.uid != old.uid for old in replaced))
    require(not any(pod.restarts for pod in pods), f"a member has exited or failed a probe: {pods}")

    listed = json.loads(node.guest.run(f"kvorum member list --endpoints {pods[0].address}:2379 --output json"))
    members = sorted((member["name"], member["suffrage"]) for member in listed["members"])
    require(members == [(pod.name, "voter") for pod in pods], f"expected {replicas} voters, but found {members}")
    return pods


def process(member: Pod) -> str:
    """Returns a shell expression for the member's directory in the node's /proc."""
    return f"/proc/$(pgrep --full 'serve --name={member.name} ')"


def cgroup(member: Pod) -> str:
    """Returns a shell expression for the directory of the container's cgroup."""
    return f"{process(member)}/root/sys/fs/cgroup"
