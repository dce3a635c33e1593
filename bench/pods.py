"""Generated pods of about 7 KB, in JSON. As in a real cluster, the pods of a deployment share their template, and much of each
pod is its `managedFields`."""

import json
import random
import uuid
from collections.abc import Iterator
from typing import Any

Json = dict[str, Any]

REPLICAS = 5
NAMESPACES = 200
NODES = 500
CONDITIONS = ("PodReadyToStartContainers", "Initialized", "Ready", "ContainersReady", "PodScheduled")
TAINTS = ("node.kubernetes.io/not-ready", "node.kubernetes.io/unreachable")


def pods(count: int, seed: int) -> Iterator[tuple[str, str]]:
    """Keys and values."""
    rng = random.Random(seed)
    for first in range(0, count, REPLICAS):
        app, namespace = f"service-{first // REPLICAS}", f"team-{rng.randrange(NAMESPACES)}"
        replica_set = f"{app}-{digits(rng, 10)}"
        owner = {"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": replica_set, "uid": uid(rng)}
        containers = [container(rng, app), container(rng, "proxy")]
        for _ in range(min(REPLICAS, count - first)):
            name = f"{replica_set}-{digits(rng, 5)}"
            metadata = {"name": name, "namespace": namespace, "labels": {"app": app}, "ownerReferences": [owner]}
            value = json.dumps(pod(rng, metadata, containers), separators=(",", ":"))
            yield f"/registry/pods/{namespace}/{name}", value


def pod(rng: random.Random, metadata: Json, containers: list[Json]) -> Json:
    created = moment(rng)
    spec = {
        "containers": containers,
        "nodeName": f"node-{rng.randrange(NODES)}",
        "restartPolicy": "Always",
        "dnsPolicy": "ClusterFirst",
        "serviceAccountName": "default",
        "terminationGracePeriodSeconds": 30,
        "tolerations": [{"key": taint, "operator": "Exists", "effect": "NoExecute"} for taint in TAINTS],
        "volumes": [{"name": f"kube-api-access-{digits(rng, 5)}", "projected": {"defaultMode": 420}}],
    }
    status = {
        "phase": "Running",
        "podIP": f"10.{rng.randrange(256)}.{rng.randrange(256)}.{rng.randrange(256)}",
        "startTime": created,
        "conditions": [{"type": kind, "status": "True", "lastTransitionTime": created} for kind in CONDITIONS],
        "containerStatuses": [container_status(rng, each) for each in containers],
    }
    managers = {"kube-controller-manager": {"metadata": metadata, "spec": spec}, "kubelet": {"status": status}}
    managed = [
        {"manager": manager, "operation": "Update", "time": created, "fieldsV1": field_set(fields)}
        for manager, fields in managers.items()
    ]
    metadata = metadata | {"uid": uid(rng), "creationTimestamp": created, "managedFields": managed}
    return {"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec, "status": status}


def container(rng: random.Random, name: str) -> Json:
    port = rng.randrange(1024, 10_000)
    probe = {"httpGet": {"path": "/healthz", "port": port}, "periodSeconds": 10, "failureThreshold": 3}
    resources = {"cpu": f"{rng.randrange(10, 2000)}m", "memory": f"{rng.randrange(64, 4096)}Mi"}
    return {
        "name": name,
        "image": f"example.com/{name}@sha256:{digits(rng, 64)}",
        "imagePullPolicy": "IfNotPresent",
        "env": [{"name": f"SETTING_{rng.randrange(1000)}", "value": digits(rng, 8)} for _ in range(6)],
        "ports": [{"name": "http", "containerPort": port, "protocol": "TCP"}],
        "resources": {"requests": resources, "limits": resources},
        "livenessProbe": probe,
        "readinessProbe": probe,
        "terminationMessagePath": "/dev/termination-log",
    }


def container_status(rng: random.Random, container: Json) -> Json:
    return {
        "name": container["name"],
        "image": container["image"],
        "imageID": container["image"],
        "containerID": f"containerd://{digits(rng, 64)}",
        "ready": True,
        "restartCount": rng.randrange(3),
        "state": {"running": {"startedAt": moment(rng)}},
    }


def field_set(value: Any) -> Json:
    """The paths in a value, in the notation of server-side apply."""
    match value:
        case {**fields}:
            return {f"f:{name}": field_set(field) for name, field in fields.items()}
        case [*items]:
            return {f"k:{json.dumps(dict([next(iter(item.items()))]))}": field_set(item) for item in items}
        case _:
            return {}


def digits(rng: random.Random, count: int) -> str:
    return f"{rng.getrandbits(4 * count):0{count}x}"


def uid(rng: random.Random) -> str:
    return str(uuid.UUID(int=rng.getrandbits(128), version=4))


def moment(rng: random.Random) -> str:
    return f"2026-12-{rng.randrange(1, 29):02}T{rng.randrange(24):02}:{rng.randrange(60):02}:{rng.randrange(60):02}Z"
