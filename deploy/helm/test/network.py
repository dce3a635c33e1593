"""The network of the pods: a bridge, a namespace for each pod, and DNS and Services from the real EndpointSlices."""

import itertools
import socket
import struct
import time
from dataclasses import dataclass
from pathlib import Path

from common import Json, background, run
from control_plane import Api

GATEWAY = "10.77.0.1"


@dataclass
class Sandbox:
    name: str
    address: str

    def remove(self) -> None:
        """Afterwards packets to the address vanish, as they do in a cluster."""
        run("ip", "-batch", "-", stdin=f"link delete {self.name}\nnetns delete {self.name}\n")


class Network:
    def __init__(self, api: Api) -> None:
        # DNS answers with the records of this many seconds ago: new names are late, old addresses stale.
        self.dns_lag = 0.0
        # DNS knows no name.
        self.dns_is_empty = False
        self._numbers = itertools.count(2)
        self._slices: dict[str, Json] = {}
        self._history: list[tuple[float, dict[str, str]]] = []
        Path("/run/netns").mkdir(exist_ok=True)
        run("mount", "-t", "tmpfs", "netns", "/run/netns")
        bridge = [
            # Without an address of its own, a bridge takes that of a port, and changes it when pods end.
            "link add pods address 02:00:00:00:00:01 type bridge",
            f"address add {GATEWAY}/16 dev pods",
            "link set pods up",
        ]
        run("ip", "-batch", "-", stdin="\n".join(bridge))
        api.watch("/apis/discovery.k8s.io/v1/endpointslices", self._slice_changed)
        background(self._serve_dns)

    def sandbox(self) -> Sandbox:
        """A network namespace with an address that no pod has had before."""
        number = next(self._numbers)
        name, address = f"pod{number}", f"10.77.{number // 250}.{number % 250 + 2}"
        outside = f"netns add {name}\nlink add {name} type veth peer name eth0 netns {name}\n"
        run("ip", "-batch", "-", stdin=f"{outside}link set {name} master pods up\n")
        inside = f"link set lo up\naddress add {address}/16 dev eth0\nlink set eth0 up\n"
        run("ip", "-netns", name, "-batch", "-", stdin=inside)
        return Sandbox(name, address)

    def backends(self, namespace: str, service: str) -> list[tuple[str, int]]:
        """The addresses to which a Service sends new connections."""
        return [
            (endpoint["addresses"][0], piece["ports"][0]["port"])
            for piece in list(self._slices.values())
            if _service_of(piece) == f"{service}.{namespace}"
            for endpoint in _ready_endpoints(piece)
        ]

    def _slice_changed(self, piece: Json, exists: bool) -> None:
        self._slices[piece["metadata"]["uid"]] = piece
        if not exists:
            del self._slices[piece["metadata"]["uid"]]
        records = {
            f"{endpoint['hostname']}.{_service_of(piece)}.svc.cluster.local": endpoint["addresses"][0]
            for piece in self._slices.values()
            for endpoint in _ready_endpoints(piece)
            if "hostname" in endpoint
        }
        self._history.append((time.monotonic(), records))

    def _resolve(self, name: str) -> str | None:
        moment = time.monotonic() - self.dns_lag
        for since, records in reversed(self._history):
            if since <= moment and not self.dns_is_empty:
                return records.get(name)
        return None

    def _serve_dns(self) -> None:
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as server:
            server.bind((GATEWAY, 53))
            while True:
                query, sender = server.recvfrom(512)
                server.sendto(self._answer(query), sender)

    def _answer(self, query: bytes) -> bytes:
        """RFC 1035, 4.1: one question, and at most one record of type A."""
        labels: list[str] = []
        at = 12
        while length := query[at]:
            labels.append(query[at + 1 : at + 1 + length].decode().lower())
            at += 1 + length
        address = self._resolve(".".join(labels))
        record = b""
        if address and query[at + 1 : at + 3] == b"\0\1":
            record = struct.pack("!HHHIH", 0xC00C, 1, 1, 5, 4) + socket.inet_aton(address)
        no_error, no_such_name = 0x8580, 0x8583
        header = struct.pack("!HHHHH", no_error if address else no_such_name, 1, bool(record), 0, 0)
        return query[:2] + header + query[12 : at + 5] + record


def _service_of(piece: Json) -> str:
    return f"{piece['metadata']['labels']['kubernetes.io/service-name']}.{piece['metadata']['namespace']}"


def _ready_endpoints(piece: Json) -> list[Json]:
    endpoints: list[Json] = piece.get("endpoints") or []
    return [endpoint for endpoint in endpoints if endpoint["conditions"]["ready"]]
