"""The images that a Kubernetes node would pull from a registry, made of packaged binaries."""

import hashlib
import json
import tempfile
from pathlib import Path

import host
import root_image

PAUSE = "localhost/pause:3.10.1"
CONTROL_PLANE = ["kube-apiserver", "kube-controller-manager", "kube-scheduler"]
C_LIBRARY = [
    "lib64",
    "usr/lib64",
    "usr/lib/x86_64-linux-gnu/ld-linux-x86-64.so.2",
    "usr/lib/x86_64-linux-gnu/libc.so.6",
]


def write_kubernetes(archive: Path, version: str) -> None:
    """Writes one small image under the names of the pods' sandbox and of the control plane.

    The control plane's binaries stay in the payload, because hashing and unpacking are slow under emulation.
    """
    names = [PAUSE, *(f"localhost/{component}:v{version}" for component in CONTROL_PLANE)]
    pause = ["busybox", "sh", "-c", "trap exit TERM; busybox sleep 1000d & wait"]
    _write(archive, names, root_image.debian(), ["usr/bin/busybox", *C_LIBRARY], pause)


def write_etcd(archive: Path) -> str:
    """Writes an image of Debian's etcd, and returns its tag. tools/etcd-ref ignores the URLs in kubeadm's flags."""
    packages = "--include=etcd-server,etcd-client"

    def extract(directory: Path) -> None:
        host.run("unshare", "--mount", "mmdebstrap", "--variant=extract", packages, root_image.SUITE, directory)
        for name in ("lib", "lib64"):
            if not (directory / name).exists():
                (directory / name).symlink_to(f"usr/{name}")

    tree = host.cached("etcd", [root_image.SUITE, packages], extract)
    version = host.run("chroot", tree, "/usr/bin/etcd", "--version").split()[2]
    tag = f"{version}-0"
    _write(archive, [f"localhost/etcd:{tag}"], tree, ["usr/bin/etcd", "usr/bin/etcdutl", *C_LIBRARY], ["etcd"])
    return tag


def _write(archive: Path, names: list[str], tree: Path, files: list[str], command: list[str]) -> None:
    """Writes these files of the tree as an image with one uncompressed layer, in the format of `docker save`."""
    with tempfile.TemporaryDirectory() as directory:
        layer = Path(directory, "layer.tar")
        host.run("tar", "--create", "--file", layer, "--directory", tree, *files)

        config = {
            "architecture": "amd64",
            "os": "linux",
            "config": {"Env": ["PATH=/usr/bin:/payload/bin"], "Cmd": command},
            "rootfs": {"type": "layers", "diff_ids": [f"sha256:{hashlib.sha256(layer.read_bytes()).hexdigest()}"]},
        }
        manifest = [{"Config": "config.json", "RepoTags": names, "Layers": [layer.name]}]
        Path(directory, "config.json").write_text(json.dumps(config))
        Path(directory, "manifest.json").write_text(json.dumps(manifest))
        host.run("tar", "--create", "--file", archive, "--directory", directory, ".")
