"""Kubernetes on kvorum, with the manual's commands: a new cluster, and the migration of another from etcd and back."""

import re

import kubernetes
import manual
import node_images
from gateway import Json
from kubernetes import IMAGES, STEP_TIMEOUT_S, STORE_TAG, Node
from part import Part, require
from vm import SPARE_DISK

PAGE = "docs/migration/kubernetes.md"
REFERENCE_PAGE = "docs/migration/kubernetes-details.md"
MIGRATION_PAGE = "docs/migration/kubeadm.md"
ROLLBACK_PAGE = "docs/migration/rollback.md"
CONFIG_MAPS = "/api/v1/namespaces/default/configmaps"
STORE_BINARY = 'basename "$(readlink "/proc/$(pidof etcd)/exe")"'


def test(part: Part) -> None:
    etcd_tag = node_images.write_etcd(part.payload / "etcd.tar")
    node = Node(part)
    node.boot()
    # The store often has a disk of its own. Its data directory is then a mount point, which cannot be renamed.
    node.guest.run(f"mkfs.xfs -qK {SPARE_DISK}; mount --mkdir=0700 -t xfs {SPARE_DISK} /var/lib/etcd")

    init_on_kvorum(node)
    renew_certificates(node)
    reset(node)

    init_on_etcd(node, etcd_tag)
    objects = [create_object(node, "on-etcd")]
    migrate(node, etcd_tag)
    write_and_check(node, "migrated", objects)

    # Everything that was written on kvorum is gone afterwards, also from the caches.
    undo_migration(node, etcd_tag)
    objects = write_and_check(node, "undone", objects)
    require(not node.pods("app=migrated"), "the API server lists a pod that etcd does not have")

    migrate(node, etcd_tag)
    objects = write_and_check(node, "migrated-again", objects)
    roll_back_with_snapshot(node, etcd_tag)
    write_and_check(node, "rolled-back", objects)


def init_on_kvorum(node: Node) -> None:
    node.part.report("kubeadm init on kvorum")
    node.guest.run("systemctl start docker; docker load --input /payload/kvorum.tar")
    node.init(STORE_TAG, manual.block(PAGE, "kubeadm init --config"))
    node.guest.run("systemctl stop docker.socket docker")

    node.guest.expect(STORE_BINARY, "kvorum")
    deploy(node, "first")
    require(node.pods("component=etcd")[0].restarts == 0, "the store has exited or failed a probe")


def renew_certificates(node: Node) -> None:
    node.part.report("renew the certificates")
    guest = node.guest
    pki = "/etc/kubernetes/pki/etcd"
    serial = "openssl x509 -noout -serial"
    process = guest.run("pidof etcd")
    old = guest.run(f"{serial} -in {pki}/server.crt")

    guest.run("kubeadm certs renew all")
    new = guest.run(f"{serial} -in {pki}/server.crt")
    require(new != old, "kubeadm has not renewed the store's certificate")

    connect = f"openssl s_client -cert {pki}/healthcheck-client.crt -key {pki}/healthcheck-client.key 127.0.0.1:2379"
    guest.wait("the store serves the new certificate", f'[ "$({connect} | {serial})" = {new} ]')
    guest.expect("pidof etcd", process)
    create_object(node, "renewed")


def reset(node: Node) -> None:
    node.part.report("kubeadm reset")
    node.reset()
    node.guest.run("! pidof etcd")
    node.guest.expect("ls --almost-all /var/lib/etcd", "")


def init_on_etcd(node: Node, etcd_tag: str) -> None:
    node.part.report(f"kubeadm init on etcd {etcd_tag}")
    node.guest.run(f"{IMAGES} import /payload/etcd.tar")
    node.init(etcd_tag)
    node.guest.expect(STORE_BINARY, "etcd")


def migrate(node: Node, etcd_tag: str) -> None:
    node.part.report("migrate to kvorum")
    api_server = node.guest.run("pidof kube-apiserver")
    edit_stored_tag(node, etcd_tag, STORE_TAG)
    follow(node, manual.block(MIGRATION_PAGE, "sed -i.before-kvorum"), until_stopped(["etcd"]))
    node.wait_for_store(STORE_TAG)
    node.guest.expect(STORE_BINARY, "kvorum")
    require(
        node.guest.run("pidof kube-apiserver") == api_server, "the API server has restarted instead of reconnecting"
    )


def undo_migration(node: Node, etcd_tag: str) -> None:
    node.part.report("undo the migration")
    guest = node.guest
    stop_static_pod(node, "etcd")
    guest.run(manual.block(REFERENCE_PAGE, "kvorum unswap").strip() + " --yes")
    guest.run("cd /etc/kubernetes; mv etcd.yaml.before-kvorum manifests/etcd.yaml")

    node.part.report("restart Kubernetes")
    wait = f"{until_stopped(node_images.CONTROL_PLANE)}; {until('curl --silent --fail 127.0.0.1:2381/health')}"
    follow(node, manual.block(REFERENCE_PAGE, "mv manifests/kube-"), wait)
    guest.expect(STORE_BINARY, "etcd")
    guest.run("systemctl restart kubelet")
    guest.wait("the API server is ready", "curl --silent --fail --max-time 5 127.0.0.1:8001/readyz", STEP_TIMEOUT_S)
    edit_stored_tag(node, STORE_TAG, etcd_tag)
    node.wait_for_store(etcd_tag)


def roll_back_with_snapshot(node: Node, etcd_tag: str) -> None:
    node.part.report("roll back with a snapshot")
    guest = node.guest
    edit_stored_tag(node, STORE_TAG, etcd_tag)
    stop_static_pod(node, "kube-apiserver")
    guest.run(manual.block(REFERENCE_PAGE, "kvorum snapshot save"))
    stop_static_pod(node, "etcd")

    guest.run(manual.block(ROLLBACK_PAGE, "mkdir set-aside-old"))
    variables = f"IMAGE=localhost/etcd:{etcd_tag} NAME=$HOSTNAME PEER_URL=https://10.0.0.1:2380 CLUSTER=$NAME=$PEER_URL"
    for text in ("etcd-restore", "image: $IMAGE"):
        guest.run(f"{variables}\n{manual.block(MIGRATION_PAGE, text)}")
    node.wait_for_store(etcd_tag)
    guest.expect(STORE_BINARY, "etcd")


def write_and_check(node: Node, name: str, objects: list[Json]) -> list[Json]:
    """Checks that Kubernetes works, and has exactly these objects besides a new one. Returns all of them."""
    objects = sorted([*objects, create_object(node, name)], key=lambda each: each["metadata"]["name"])
    expect_objects(node, objects)
    deploy(node, name)
    return objects


def stop_static_pod(node: Node, name: str) -> None:
    node.guest.run(f"cd /etc/kubernetes; mv manifests/{name}.yaml .; {until_stopped([name])}", STEP_TIMEOUT_S)


def follow(node: Node, block: str, wait: str) -> None:
    """Runs a block of the manual, with the script `wait` in place of the comment that tells the reader to wait."""
    script, count = re.subn(r"# [Ww]ait .*", f"\n{wait}", block)
    require(count == 1, f"expected one comment that says to wait in:\n{block}")
    node.guest.run(script, STEP_TIMEOUT_S)


def until_stopped(processes: list[str]) -> str:
    return until(f"! pidof -q {' '.join(processes)}")


def until(condition: str) -> str:
    """Returns a script that waits for a command to succeed."""
    return f"timeout 300 sh -c 'until {condition}; do sleep 2; done'"


def edit_stored_tag(node: Node, old: str, new: str) -> None:
    edit = manual.block(PAGE, "edit configmap kubeadm-config").strip()
    # Validation would download the API's whole schema, which is slow under emulation.
    node.guest.expect(f"KUBE_EDITOR='sed -i s/{old}/{new}/' {edit} --validate=false", "configmap/kubeadm-config edited")


def deploy(node: Node, name: str) -> None:
    """A Deployment gets a ready pod only if the watches of the controllers, the scheduler and the kubelet all work."""
    node.guest.run(f"kubectl create deployment {name} --image {node_images.PAUSE}")
    node.wait_for_pods(f"app={name}", 1)


def create_object(node: Node, name: str) -> Json:
    """Returns a new ConfigMap as the API server has stored it, with its UID and revision."""
    # The API server has a connection to the store for each resource, and this one may still be reconnecting.
    kubernetes.wait("the API server reads from the store", lambda: node.api(f"{CONFIG_MAPS}/kube-root-ca.crt"))
    return node.api(CONFIG_MAPS, {"metadata": {"name": name, "labels": {"test": "true"}}, "data": {"name": name}})


def expect_objects(node: Node, expected: list[Json]) -> None:
    """The list comes from the API server's cache, and each object from the store."""
    listed = kubernetes.wait("the API server lists objects", lambda: node.api(f"{CONFIG_MAPS}?labelSelector=test"))
    found = [node.api(f"{CONFIG_MAPS}/{item['metadata']['name']}") for item in listed["items"]]
    require(found == expected, f"expected the objects {expected}, but found {found}")
