"""Becomes the process of a container: `container.py DESCRIPTION COMMAND...`, where DESCRIPTION is a file of pod.py.

As in the image, the root has the program and the C library, and no shell.
"""

import ctypes
import json
import os
import sys

CLONE_NEWNS, CLONE_NEWNET = 0x20000, 0x40000000
MS_RDONLY, MS_REMOUNT, MS_BIND = 1, 32, 4096
PR_SET_NO_NEW_PRIVS = 38

libc = ctypes.CDLL(None, use_errno=True)


def check(result: int, what: str) -> None:
    if result != 0:
        raise OSError(ctypes.get_errno(), what)


def bind(source: str, target: str, read_only: bool) -> None:
    os.makedirs(target if os.path.isdir(source) else os.path.dirname(target), exist_ok=True)
    if not os.path.exists(target):
        os.close(os.open(target, os.O_CREAT))
    check(libc.mount(source.encode(), target.encode(), None, MS_BIND, None), f"mount {target}")
    if read_only:
        protect(target)


def protect(target: str) -> None:
    check(libc.mount(None, target.encode(), None, MS_REMOUNT | MS_BIND | MS_RDONLY, None), f"protect {target}")


def main() -> None:
    with open(sys.argv[1]) as file:
        container = json.load(file)
    root: str = container["root"]
    os.umask(0o022)
    check(libc.setns(os.open(f"/run/netns/{container['network']}", os.O_RDONLY), CLONE_NEWNET), "enter the network")
    check(libc.unshare(CLONE_NEWNS), "create a mount namespace")
    bind(root, root, read_only=False)
    for path in ("/lib", "/lib64", "/proc", "/dev/null", "/dev/urandom"):
        if os.path.exists(path):
            bind(path, root + path, read_only=path.startswith("/lib"))
    for source, target, read_only in container["mounts"]:
        bind(source, root + target, read_only)
    if container["read_only"]:
        protect(root)
    os.chroot(root)
    os.chdir("/")
    os.setgroups(container["groups"])
    os.setgid(container["group"])
    os.setuid(container["user"])
    check(libc.prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0), "forbid new privileges")
    os.execve(os.path.join("/usr/local/bin", sys.argv[2]), sys.argv[2:], container["env"])


if __name__ == "__main__":
    main()
