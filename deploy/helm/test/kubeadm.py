"""The commands that kubeadm writes for etcd and the API server, with its certificates, as in docs/migration/kubernetes.md."""

import json
import re
import subprocess
from contextlib import ExitStack
from pathlib import Path

from common import KVORUM, attempt, expect, run, until
from network import GATEWAY
from release import Release

IMAGE = {"imageRepository": "localhost", "imageTag": "3.6.12-kvorum"}


def kubeadm(release: Release) -> None:
    node, root = release.network.sandbox(), release.home
    inside = ("ip", "netns", "exec", node.name)
    run(*inside, "ip", "route", "add", "default", "via", GATEWAY)
    version = run("kubeadm", "version", "--output=short").strip()
    documents = [
        {"kind": "InitConfiguration", "localAPIEndpoint": {"advertiseAddress": node.address}},
        {"kind": "ClusterConfiguration", "kubernetesVersion": version, "etcd": {"local": IMAGE}},
    ]
    config = "\n---\n".join(json.dumps({"apiVersion": "kubeadm.k8s.io/v1beta4"} | document) for document in documents)
    (root / "config.yaml").write_text(config)
    for phase in ("certs all", "etcd local", "control-plane apiserver"):
        run(*inside, "kubeadm", "init", "phase", *phase.split(), "--config=/config.yaml", f"--rootfs={root}")
    manifests, pki = root / "etc/kubernetes/manifests", root / "etc/kubernetes/pki"
    expect("image: localhost/etcd:3.6.12-kvorum" in (manifests / "etcd.yaml").read_text(), "the image is another one")

    store = [KVORUM, *_command(manifests / "etcd.yaml", root)]
    api_server = _command(manifests / "kube-apiserver.yaml", root)
    client = pki / "apiserver-etcd-client"
    tls = (f"--cacert={pki}/etcd/ca.crt", f"--cert={client}.crt", f"--key={client}.key")
    with ExitStack() as stack, (root / "log").open("w") as log:
        for command in (store, api_server):
            stack.callback(subprocess.Popen([*inside, *command], stdout=log, stderr=log).kill)
        get = (*inside, KVORUM, "get", "/registry/namespaces/kube-system", "--output=json", *tls)
        until("the API server has stored a namespace", lambda: attempt(*get).returncode == 0)


def _command(manifest: Path, root: Path) -> list[str]:
    words = re.findall(r"^    - (etcd|kube-apiserver|--.*)$", manifest.read_text(), re.MULTILINE)
    return [word.replace("=/", f"={root}/") for word in words]
