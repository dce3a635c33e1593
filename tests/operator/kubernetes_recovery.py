"""A real API server of Kubernetes runs throughout recoveries, and must then show the recovered state."""

from functools import partial
from pathlib import Path

import gateway
from kube_workload import OBJECTS, ApiServer, Workload
from processes import append
from recoverable import Recoverable
from waiting import Violation, eventually


def recover_earlier_time(cluster: Recoverable, workload: Workload) -> None:
    """The caches have objects that the recovery discards, and lack one that it brings back."""
    creator = workload.creator
    with creator.pause:
        revived, revision = list(creator.created.items())[-1]
    workload.api.call("DELETE", f"{OBJECTS}/{revived}")
    creator.wait_for_more()
    cluster.wait_for_backup(revision)

    with creator.pause:
        cluster.must(*cluster.recover_arguments(1), f"--at={revision}")
        workload.gone |= {name for name, created in creator.created.items() if created > revision}
    workload.check()
    workload.check_update(revived)


def recover_all_disks(cluster: Recoverable, workload: Workload) -> None:
    """The creator goes on, and only the objects that were not yet in the backup may be lost."""
    creator = workload.creator
    creator.wait_for_more()
    with creator.pause:
        backed_up = max(creator.created.values())
    cluster.wait_for_backup(backed_up)
    cluster.lose_disks(0, 1, 2)
    at_risk = {name for name, created in creator.created.copy().items() if created > backed_up}

    cluster.must(*cluster.recover_arguments(2))
    workload.gone |= at_risk - eventually("the cluster serves", workload.stored).keys()
    workload.check()


def play(program: Path, directory: Path) -> None:
    with Recoverable(str(program), str(directory)) as cluster:
        cluster.wait_for_backup(0)
        servers = ",".join(f"http://{cluster.client(n)}" for n in range(cluster.size))
        api = ApiServer(program, directory / "kubernetes", [f"--etcd-servers={servers}"])
        workload = Workload(api, partial(gateway.call, cluster.client(0), "kv/range"))
        workload.check()

        for number, step in enumerate([recover_earlier_time, recover_all_disks], 1):
            append(directory / "steps.log", f"step {number}: {step.__name__}")
            lists = workload.informer.lists
            try:
                step(cluster, workload)
            except Violation as violation:
                raise Violation("\n".join([str(violation), *map(cluster.log_tail, range(cluster.size))])) from None
            if workload.informer.lists == lists:
                raise Violation("after a recovery, the informer has not listed again")
