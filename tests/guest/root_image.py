"""The guest's operating system: Debian 13 with systemd, and with containerd and Docker installed but not started."""

from pathlib import Path

import host

SUITE = "trixie"
PACKAGES = [
    # The system. Without tiny-initramfs, the kernel's package would build a large initrd, which the guest does not use.
    "systemd,systemd-sysv,systemd-container,dbus,kmod,linux-image-cloud-amd64,tiny-initramfs,e2fsprogs,xfsprogs",
    # Containers, and what the kubelet needs.
    "containerd,runc,containernetworking-plugins,docker.io,docker-cli,docker-compose",
    "iproute2,iptables,nftables,conntrack,ethtool,socat",
    # Tools of the manual and of the checks.
    "openssh-server,openssh-client,openssl,ca-certificates,curl,jq,procps,python3,busybox-static",
]


def debian() -> Path:
    """Returns the directory with Debian's files as they are installed."""

    def install(directory: Path) -> None:
        include = [f"--include={packages}" for packages in PACKAGES]
        # In a namespace, the mounts of /dev and /proc cannot outlast an interrupted installation.
        mmdebstrap = ["unshare", "--mount", "mmdebstrap", "--variant=apt", "--dpkgopt=force-unsafe-io"]
        host.run(*mmdebstrap, *include, SUITE, directory)

    return host.cached("debian", [SUITE, *PACKAGES], install)


def kernel() -> Path:
    return next(debian().glob("boot/vmlinuz-*"))


def disk() -> Path:
    """Returns the image of the root file system, which all guests share and none writes."""
    files = host.HERE / "root"

    def build(directory: Path) -> None:
        tree = directory / "tree"
        host.run("cp", "--archive", debian(), tree)
        host.run(files / "customize", tree)
        host.run("mke2fs", "-t", "ext4", "-E", "lazy_itable_init=0", "-d", tree, directory / "root.raw", "16G")
        host.run("rm", "-rf", tree)

    return host.cached("root", [debian().name, *sorted(files.iterdir())], build) / "root.raw"
