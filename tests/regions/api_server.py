"""A real API server of Kubernetes goes through switchovers and failovers."""

import json
from pathlib import Path

from balancer import ADDRESS
from deployment import Deployment
from kube_workload import KEYS, OBJECTS, ApiServer, Workload
from relay import Cut
from waiting import Violation, eventually


class Kubernetes(Workload):
    def __init__(self, program: Path, deployment: Deployment) -> None:
        self._deployment = deployment
        store_flags = [
            f"--etcd-servers=https://{ADDRESS}",
            f"--etcd-cafile={deployment.credentials.authority}",
            f"--etcd-certfile={deployment.credentials.certificate('root')}",
            f"--etcd-keyfile={deployment.credentials.key('root')}",
        ]
        api = ApiServer(program, deployment.root / "kubernetes", store_flags)
        super().__init__(api, lambda request: deployment.primary.call(0, "kv/range", request))

    def switchover(self) -> None:
        lists = self.informer.lists
        self._deployment.switch_over()
        self.check()
        if self.informer.lists != lists:
            raise Violation("a switchover makes the informer list again")

    def failover(self) -> None:
        """The API server goes on with the old site for a while, so its cache has changes that the new one lacks."""
        deployment = self._deployment
        old = deployment.primary
        lists = self.informer.lists
        deployment.link.cut(Cut.SILENT)
        revived = next(name for name in list(self.creator.created) if name not in self.gone)
        self.api.call("DELETE", f"{OBJECTS}/{revived}")
        self.creator.wait_for_more()

        with self.creator.pause:
            complete_at = deployment.fail_over()
            lost = self.creator.created.keys() - eventually("the primary serves", self.stored).keys() - self.gone
        if early := [name for name in lost if self.creator.acknowledged[name] < complete_at]:
            raise Violation(f"the new primary claims all writes before {complete_at}, and lacks {early}")
        self.gone |= lost
        self.check()

        deployment.return_unfenced()
        self.check()
        deployment.fence()
        rows = map(json.loads, old.insist("standby", "changes", "--output=json").stdout.splitlines())
        changes = {row["key"].removeprefix(KEYS): row["deleted"] for row in rows if row["key"].startswith(KEYS)}
        if changes != dict.fromkeys(lost, False) | {revived: True}:
            raise Violation(f"{sorted(lost)} and the deletion of {revived} are lost, and the site lists {changes}")

        deployment.rejoin()
        self.check()
        if self.informer.lists == lists:
            raise Violation("after a failover, the informer has not listed again")
        self.check_update(revived)
        deployment.counts["objects lost by force"] += len(lost)
