"""A namespace of Kubernetes with the objects of a small application, and as many more as a test asks for."""

from concurrent.futures import ThreadPoolExecutor

from gateway import Json
from kube_workload import ApiServer
from waiting import eventually, until

NAMESPACES = "/api/v1/namespaces"
VOLUMES = "/api/v1/persistentvolumes"
SETTLE_S = 900
POLL_S = 0.5
FINALIZER = "example.com/hold"
# The API group and version of each resource that a shop has.
RESOURCES = {
    "configmaps": "api/v1",
    "persistentvolumeclaims": "api/v1",
    "pods": "api/v1",
    "secrets": "api/v1",
    "serviceaccounts": "api/v1",
    "services": "api/v1",
    "controllerrevisions": "apis/apps/v1",
    "deployments": "apis/apps/v1",
    "replicasets": "apis/apps/v1",
    "statefulsets": "apis/apps/v1",
    "widgets": "apis/example.com/v1",
}


def define_widgets(api: ApiServer) -> None:
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    spec = {
        "group": "example.com",
        "scope": "Namespaced",
        "names": {"plural": "widgets", "kind": "Widget"},
        "versions": [{"name": "v1", "served": True, "storage": True, "schema": schema}],
    }
    definition = {"metadata": {"name": "widgets.example.com"}, "spec": spec}
    api.call("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", definition)
    eventually("widgets are served", lambda: api.ask("GET", "/apis/example.com/v1/widgets"), POLL_S, SETTLE_S)


def pod_spec(image: str = "app:1") -> Json:
    return {"containers": [{"name": "app", "image": image}]}


def workload(name: str, replicas: int) -> Json:
    template = {"metadata": {"labels": {"app": name}}, "spec": pod_spec()}
    return {"replicas": replicas, "selector": {"matchLabels": {"app": name}}, "template": template}


def owned_by(owner: Json) -> Json:
    reference = {"apiVersion": owner["apiVersion"], "kind": owner["kind"], "controller": True}
    return {"ownerReferences": [reference | {field: owner["metadata"][field] for field in ("name", "uid")}]}


class Shop:
    def __init__(self, api: ApiServer, name: str) -> None:
        self.api = api
        self.name = name
        self.address = f"{NAMESPACES}/{name}"
        self.volume = f"{VOLUMES}/{name}"
        api.call("POST", NAMESPACES, {"metadata": {"name": name, "labels": {"team": "shop"}}})
        self.wait_for("serviceaccounts", "default")
        self.wait_for("configmaps", "kube-root-ca.crt")

    def path(self, resource: str, name: str = "") -> str:
        return f"/{RESOURCES[resource]}/namespaces/{self.name}/{resource}/{name}".removesuffix("/")

    def create(self, resource: str, name: str, metadata: Json | None = None, **fields: object) -> Json:
        return self.api.call("POST", self.path(resource), {"metadata": {"name": name, **(metadata or {})}, **fields})

    def wait_for(self, resource: str, name: str) -> None:
        until(f"{name} exists", lambda: self.api.try_call("GET", self.path(resource, name)), SETTLE_S, POLL_S)

    def objects(self) -> dict[str, Json]:
        """The namespace and its objects, by their paths."""
        found = {self.address: self.api.call("GET", self.address)}
        for resource in RESOURCES:
            items = self.api.items(self.path(resource))
            found |= {self.path(resource, item["metadata"]["name"]): item for item in items}
        return found

    def fill(self, objects: int) -> None:
        """Creates at least this many objects, counting those that controllers add."""
        self.api.call("PATCH", self.path("serviceaccounts", "default"), {"imagePullSecrets": [{"name": "registry"}]})
        self.create("secrets", "held", {"finalizers": [FINALIZER]}, stringData={"password": "first"})
        self.create("configmaps", "obsolete")
        self.create("pods", "bare", spec=pod_spec())
        self._create_database()
        self._create_application("web", replicas=2)
        self.create("deployments", "operated", owned_by(self.create_widget("operator")), spec=workload("operated", 1))
        until("the controllers have created the pods", self.is_running, SETTLE_S, POLL_S)

        with ThreadPoolExecutor(8) as pool:
            list(pool.map(self._create_filler, range(objects - len(self.objects()))))

    def create_widget(self, name: str) -> Json:
        return self.create("widgets", name, apiVersion="example.com/v1", kind="Widget", spec={"size": len(name)})

    def _create_database(self) -> None:
        storage: Json = {"accessModes": ["ReadWriteOnce"], "storageClassName": self.name}
        volume = storage | {"capacity": {"storage": "1Gi"}, "hostPath": {"path": "/data"}}
        volume["persistentVolumeReclaimPolicy"] = "Retain"
        self.api.call("POST", VOLUMES, {"metadata": {"name": self.name}, "spec": volume})
        claim = {"metadata": {"name": "data"}, "spec": storage | {"resources": {"requests": {"storage": "1Gi"}}}}
        self.create("statefulsets", "db", spec=workload("db", 1) | {"volumeClaimTemplates": [claim]})

    def give_database_to_operator(self) -> None:
        """Puts the claim at the end of a chain of owners."""
        spec = {"persistentVolumeClaimRetentionPolicy": {"whenDeleted": "Delete"}}
        owner = owned_by(self.create_widget("db"))
        self.api.call("PATCH", self.path("statefulsets", "db"), {"metadata": owner, "spec": spec})
        # Without a kubelet, the controller waits for the pod, and does not get as far as the claim.
        owner = owned_by(self.api.call("GET", self.path("statefulsets", "db")))
        self.api.call("PATCH", self.path("persistentvolumeclaims", "data-db-0"), {"metadata": owner})

    def _create_application(self, name: str, replicas: int) -> None:
        """The store cannot see the owners of the encrypted Secrets, but the garbage collector can."""
        spec = workload(name, replicas) | {"strategy": {"type": "Recreate"}}
        deployment = self.create("deployments", name, spec=spec)
        self.create("services", name, spec={"type": "NodePort", "selector": {"app": name}, "ports": [{"port": 80}]})
        self.create("secrets", f"{name}-token", owned_by(deployment), stringData={"token": name})
        self.create("secrets", f"{name}-login", owned_by(self.create_widget(name)), stringData={"password": name})

    def _create_filler(self, number: int) -> None:
        name = f"item-{number}"
        if number % 100 == 99:
            self._create_application(name, replicas=1)
        elif number % 3 == 0:
            self.create("configmaps", name, data={"text": name * 100})
        elif number % 3 == 1:
            self.create("secrets", name, stringData={"text": name * 100})
        else:
            self.create_widget(name)

    def roll_out(self) -> None:
        """Changes and deletes objects in the ordinary course."""
        self.api.call("DELETE", self.path("configmaps", "obsolete"))
        self.api.call("PATCH", self.path("secrets", "held"), {"stringData": {"password": "second"}})
        self.api.call("PATCH", self.path("deployments", "web"), {"spec": {"template": {"spec": pod_spec("app:2")}}})
        until("the rollout has ended", self.is_running, SETTLE_S, POLL_S)

    def is_running(self) -> bool:
        """Whether each workload has exactly its pods, and the claim and its volume are bound to each other."""
        workloads = self.api.items(self.path("deployments")) + self.api.items(self.path("statefulsets"))
        wanted = [each["spec"]["template"] for each in workloads for _ in range(each["spec"]["replicas"])]
        pods = self.api.items(self.path("pods") + "?labelSelector=app")

        def images(pods: list[Json]) -> list[tuple[str, str]]:
            return sorted((pod["metadata"]["labels"]["app"], pod["spec"]["containers"][0]["image"]) for pod in pods)

        claim = self.api.try_call("GET", self.path("persistentvolumeclaims", "data-db-0"))
        volume = self.api.call("GET", self.volume)
        return (
            images(pods) == images(wanted)
            and claim is not None
            and claim["status"]["phase"] == volume["status"]["phase"] == "Bound"
            and volume["spec"]["claimRef"]["uid"] == claim["metadata"]["uid"]
        )

    def begin_deletion(self) -> None:
        """A finalizer keeps the namespace terminating."""
        self.api.call("DELETE", self.address)

        def is_marked() -> bool:
            return "deletionTimestamp" in self.api.call("GET", self.path("secrets", "held"))["metadata"]

        until("the Secret is marked for deletion", is_marked, SETTLE_S, POLL_S)

    def finish_deletion(self) -> None:
        self.api.call("PATCH", self.path("secrets", "held"), {"metadata": {"finalizers": None}})

        def is_gone() -> bool:
            is_released = self.api.call("GET", self.volume)["status"]["phase"] == "Released"
            return is_released and not self.api.try_call("GET", self.address)

        until("the namespace is gone, and its volume is released", is_gone, SETTLE_S, POLL_S)
