"""What etcd and kvorum may refuse, and the ways out. Any other refusal is a violation."""

import re
from pathlib import Path

from runner import ROOT
from waiting import Violation

from .host import Host, Scope
from .installation import Installation, Refusal

# The error of etcd's `etcdutl` for a directory in which kvorum has left files beside `member`.
NOT_EMPTY = "not empty or could not be read"


def remove_and_add(site: Installation, host: Host) -> None:
    others = site.others(host)
    host.stop()
    site.remove(host, through=others[0])
    site.add(host, others)
    host.delete(Scope.MEMBER)
    site.start([host])


def replace(site: Installation, host: Host) -> None:
    assert site.kvorum
    host.stop()
    site.insist(site.kvorum, "member", "replace", host.name, f"--endpoints={site.others(host)[0].client_url}")
    host.initial_cluster = site.hosts
    host.initial_state = "existing"
    site.start([host])


def force_again(site: Installation, host: Host) -> None:
    assert host.process
    markers: list[str] = re.findall(r"to make it act, delete (\S+)", host.process.output())
    host.stop()
    Path(markers[0]).unlink()
    site.start([host], "--force-new-cluster")


OF_ETCD = [
    Refusal("bootstrapped", "has already been bootstrapped", 1, remove_and_add),
    Refusal("lost-log", "Was the raft log corrupted, truncated, or lost", 2, remove_and_add),
]
OF_KVORUM = [
    Refusal("lost-data", "kvorum member replace", 1, replace),
    Refusal("forced-before", "--force-new-cluster has no effect", None, force_again),
]


def check_listed() -> None:
    page = (ROOT / "docs/reference/etcd.md").read_text()
    for message in [NOT_EMPTY, *(refusal.message for refusal in OF_KVORUM)]:
        if message not in page:
            raise Violation(f"docs/reference/etcd.md does not list the difference `{message}`")
