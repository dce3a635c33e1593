"""A network without a way out, in which a script can make further ones."""

import subprocess

# All processes and links end with the command.
ISOLATED = [
    "setpriv",
    "--pdeathsig=KILL",
    "unshare",
    "--map-root-user",
    "--net",
    "--pid",
    "--mount-proc",
    "--kill-child",
]


def run(command: str) -> str:
    return subprocess.run(command.split(), check=True, stdout=subprocess.PIPE, text=True).stdout


def prepare_namespaces() -> None:
    """The process must run under `ISOLATED`."""
    # `ip netns` keeps its names there.
    run("mount --no-mtab -t tmpfs none /run")
    run("ip link set lo up")
