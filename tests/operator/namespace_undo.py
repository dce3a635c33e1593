"""Deletes namespaces under a real API server and all controllers of Kubernetes, and brings them back with `undo`."""

import base64
import itertools
import json
import secrets
import subprocess
import time
from functools import partial
from pathlib import Path

import gateway
from gateway import Json
from kube_workload import ApiServer
from namespace_shop import POLL_S, SETTLE_S, Shop, define_widgets
from processes import Outcome, append, begin, finish
from recoverable import Recoverable
from waiting import Violation, eventually, until

SIZES = (20, 5000)
# The time that the controllers get to do harm.
OBSERVATION_S = 60


def require(holds: object, otherwise: str) -> None:
    if not holds:
        raise Violation(otherwise)


def start_api_server(cluster: Recoverable, directory: Path) -> ApiServer:
    key = {"name": "test", "secret": base64.b64encode(secrets.token_bytes(32)).decode()}
    encryption = {
        "apiVersion": "apiserver.config.k8s.io/v1",
        "kind": "EncryptionConfiguration",
        "resources": [{"resources": ["secrets"], "providers": [{"aesgcm": {"keys": [key]}}]}],
    }
    (directory / "encryption.json").write_text(json.dumps(encryption))
    flags = [
        f"--etcd-servers=http://{cluster.client(0)}",
        f"--encryption-provider-config={directory}/encryption.json",
        # The test compacts by itself, so that a slow machine does not run out of history.
        "--etcd-compaction-interval=0",
        "--delete-collection-workers=8",
    ]
    api = ApiServer(Path(cluster.program), directory / "kubernetes", flags)
    until("the API server is ready", api.is_ready, SETTLE_S, POLL_S)
    define_widgets(api)
    return api


def contents(shop: Shop) -> dict[str, Json]:
    """The objects with their UIDs, without what controllers may replace or update."""
    kept: dict[str, Json] = {}
    for path, item in shop.objects().items():
        is_controlled_pod = "/pods/" in path and "ownerReferences" in item["metadata"]
        # This ReplicaSet is the dependent of a dependent, so it is restored late, and its controller is faster.
        if not is_controlled_pod and "/replicasets/operated-" not in path:
            metadata = item["metadata"] | {"resourceVersion": None, "managedFields": None}
            kept[path] = item | {"metadata": metadata, "status": None}
    return kept


def check_contents(shop: Shop, expected: dict[str, Json]) -> None:
    found = contents(shop)
    wrong = sorted(path for path in expected.keys() | found.keys() if expected.get(path) != found.get(path))
    details = [f"{path}:\n  expected {expected.get(path)}\n  found {found.get(path)}" for path in wrong[:5]]
    require(not wrong, "\n".join([f"{len(wrong)} objects of {shop.name} differ", *details]))


class Accident:
    """The deletion of one namespace, while another namespace goes on changing."""

    def __init__(self, cluster: Recoverable, shop: Shop) -> None:
        api = shop.api
        self.cluster = cluster
        self.shop = shop
        self.neighbour = Shop(api, f"{shop.name}-neighbour")
        for each in ("changed", "deleted"):
            self.neighbour.create("configmaps", each)

        self.since = self.revision()
        self.shop.roll_out()
        self.expected = contents(self.shop)
        self.shop.begin_deletion()
        refused = self.undo()
        require(not refused.succeeded and "still terminating" in refused.stderr, f"undo says: {refused.output}")
        self.snapshot = f"{cluster.directory}/{shop.name}.snapshot"
        cluster.must("snapshot", "save", self.snapshot, f"--endpoints={cluster.endpoints()}")
        self.shop.finish_deletion()

        self.neighbour.create("configmaps", "created")
        api.call("PATCH", self.neighbour.path("configmaps", "changed"), {"data": {"later": "yes"}})
        api.call("DELETE", self.neighbour.path("configmaps", "deleted"))
        self.expected_of_neighbour = contents(self.neighbour)

    def revision(self) -> int:
        read = partial(gateway.call, self.cluster.client(0), "kv/range", {"key": gateway.encode("/")})
        return int(eventually("the member serves", read)["header"]["revision"])

    def undo(self, *flags: str) -> Outcome:
        command = ["undo", "/registry/", f"--namespace={self.shop.name}", f"--since={self.since}", "--yes", *flags]
        return finish(begin([self.cluster.program, *command, f"--endpoints={self.cluster.endpoints()}"]), SETTLE_S)

    def undo_from_backup(self) -> Outcome:
        revision = self.revision()
        self.cluster.must("compact", str(revision), f"--endpoints={self.cluster.endpoints()}")
        self.cluster.wait_for_backup(revision)
        refused = self.undo()
        require(not refused.succeeded and "--from" in refused.stderr, f"undo says: {refused.output}")
        return self.undo(f"--from={self.cluster.backup}")

    def undo_from_snapshot(self, manager: subprocess.Popen[bytes]) -> Outcome:
        """The shop's claim has an owner, so the controller manager must stop."""
        flag = "--controller-manager-stopped"
        self.cluster.must("compact", str(self.revision()), f"--endpoints={self.cluster.endpoints()}")
        refused = self.undo(f"--from={self.snapshot}")
        require(not refused.succeeded and flag in refused.stderr, f"undo says: {refused.output}")
        manager.kill()
        manager.wait()
        undone = self.undo(f"--from={self.snapshot}", flag)
        self.shop.api.start_controller_manager("*")
        return undone

    def check(self) -> None:
        check_contents(self.shop, self.expected)
        check_contents(self.neighbour, self.expected_of_neighbour)
        require(self.shop.is_running(), f"{self.shop.name} lacks its pods or its volume")
        for service in self.shop.api.items(self.shop.path("services")):
            address = f"/apis/networking.k8s.io/v1/ipaddresses/{service['spec']['clusterIP']}"
            require(self.shop.api.try_call("GET", address), f"{address} is not allocated again")


def play(program: Path, directory: Path) -> None:
    journal = directory / "steps.log"
    with Recoverable(str(program), str(directory), size=1) as cluster:
        cluster.wait_for_backup(0)
        api = start_api_server(cluster, directory)
        manager = api.start_controller_manager("*")

        # All Services are created first. The API server reserves a restored node port only at its next periodic repair,
        # and could give it to a new Service until then.
        rounds = [(SIZES[0], "snapshot"), *itertools.product(SIZES, ("history", "backup"))]
        shops = [(size, source, Shop(api, f"{source}-{size}")) for size, source in rounds]
        for size, source, shop in shops:
            shop.fill(size)
            if source == "snapshot":
                shop.give_database_to_operator()

        accidents: list[Accident] = []
        for number, (size, source, shop) in enumerate(shops, 1):
            append(journal, f"step {number}: {source}_{size}")
            accident = Accident(cluster, shop)
            append(journal, "the namespace is deleted")
            match source:
                case "snapshot":
                    undone = accident.undo_from_snapshot(manager)
                case "backup":
                    undone = accident.undo_from_backup()
                case _:
                    undone = accident.undo()
            append(journal, undone.output)
            require(undone.succeeded, "undo has failed")
            accidents.append(accident)

        time.sleep(OBSERVATION_S)
        for accident in accidents:
            accident.check()
