"""Runs one Pod as the kubelet would: volumes, variables, user, init containers, probes, restarts and termination.

Secrets and ConfigMaps are read when the pod starts. Resource limits and seccomp profiles are not applied.
"""

import base64
import json
import os
import re
import subprocess
import sys
import threading
import time
from pathlib import Path

from common import KVORUM, Failure, Json, attempt, background
from control_plane import Api
from gateway import Connection
from network import GATEWAY, Network, Sandbox
from waiting import NotYet

NODE = "stand-in"
LAUNCHER = (sys.executable, "-IS", str(Path(__file__).with_name("container.py")))


class Missing(Exception):
    """An object that the pod refers to does not exist yet."""


class Pod:
    def __init__(self, api: Api, network: Network, home: Path, manifest: Json) -> None:
        self.api, self.network = api, network
        self.metadata: Json = manifest["metadata"]
        self.spec: Json = manifest["spec"]
        self.name: str = self.metadata["name"]
        self.namespace: str = self.metadata["namespace"]
        self.uid: str = self.metadata["uid"]
        self.path = f"/api/v1/namespaces/{self.namespace}/pods/{self.name}"
        self.volumes = home / "volumes"
        self.home = home / "pods" / self.namespace / f"{self.name}.{time.monotonic():.1f}"
        self.home.mkdir(parents=True)
        self.log = self.home / "log"
        self.log.touch()
        self.deleted = threading.Event()
        self.is_ready = False
        self.restarts = 0
        self.sandbox: Sandbox | None = None
        self.process: subprocess.Popen[bytes] | None = None

    def run(self, may_start: threading.Event) -> None:
        while not self.deleted.is_set():
            try:
                if may_start.wait(0.1):
                    self._run_containers(self._prepare_volumes())
                    break
            except Missing as missing:
                # As with the scheduler, this change makes the StatefulSet controller look for missing claims.
                condition = {"type": "PodScheduled", "status": "False", "message": str(missing)}
                self._report({"conditions": [condition]})
                self.deleted.wait(0.2)
        self.deleted.wait()
        self.api.try_call("DELETE", self.path, {"gracePeriodSeconds": 0, "preconditions": {"uid": self.uid}})

    def command(self, *words: str) -> list[str]:
        """The command line that runs `words` in the container, as `kubectl exec` does."""
        return [*LAUNCHER, str(self.home / "container.json"), *words]

    def execute(self, *words: str) -> subprocess.CompletedProcess[str]:
        return attempt(*self.command(*words))

    def kill(self) -> None:
        """The node fails: the pod falls silent without closing its connections, and does not start again."""
        if self.sandbox and self.process:
            attempt("ip", "link", "set", self.sandbox.name, "down")
            self.deleted.set()
            self.process.kill()

    def get(self, port: int, path: str, seconds: float = 2) -> tuple[int, str]:
        """Status and body of an HTTP request; the status is 0 if there is no answer."""
        if not self.sandbox:
            return 0, ""
        connection = Connection(f"{self.sandbox.address}:{port}", seconds)
        try:
            return connection.get(path)
        except NotYet:
            return 0, ""
        finally:
            connection.close()

    def _report(self, status: Json) -> None:
        self.api.try_call("PATCH", f"{self.path}/status", {"metadata": {"uid": self.uid}, "status": status})

    def _report_running(self, is_ready: bool, phase: str = "Running") -> None:
        assert self.sandbox
        self.is_ready = is_ready
        now = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
        conditions = [{"type": "Ready", "status": str(is_ready), "lastTransitionTime": now}]
        address = self.sandbox.address
        self._report({"phase": phase, "podIP": address, "podIPs": [{"ip": address}], "conditions": conditions})

    def _fetch(self, kind: str, name: str) -> Json:
        found = self.api.try_call("GET", f"/api/v1/namespaces/{self.namespace}/{kind}/{name}")
        if not found:
            raise Missing(f"{kind}/{name} not found")
        if "deletionTimestamp" in found["metadata"]:
            raise Missing(f"{kind}/{name} is being deleted")
        return found

    def _data(self, kind: str, name: str) -> dict[str, bytes]:
        data: dict[str, str] = self._fetch(kind, name)["data"]
        return {key: base64.b64decode(text) if kind == "secrets" else text.encode() for key, text in data.items()}

    def _prepare_volumes(self) -> dict[str, Path]:
        directories: dict[str, Path] = {}
        for volume in self.spec.get("volumes", []):
            directory = self.home / "volumes" / volume["name"]
            files: dict[str, bytes] = {}
            source: Json = {}
            if claim := volume.get("persistentVolumeClaim"):
                directory = self.volumes / self._fetch("persistentvolumeclaims", claim["claimName"])["metadata"]["uid"]
            elif "secret" in volume:
                source = volume["secret"]
                files = self._data("secrets", source["secretName"])
            elif "configMap" in volume:
                source = volume["configMap"]
                files = self._data("configmaps", source["name"])
            elif "emptyDir" not in volume:
                raise Failure(f"the stand-in has no volumes like {volume}")
            directory.mkdir(parents=True, exist_ok=True)
            for name, content in files.items():
                (directory / name).write_bytes(content)
                (directory / name).chmod(source["defaultMode"])
            self._give_to_group(directory, is_writable=not files)
            directories[volume["name"]] = directory
        return directories

    def _give_to_group(self, directory: Path, is_writable: bool) -> None:
        """fsGroup, with the policy OnRootMismatch."""
        group = self.spec["securityContext"].get("fsGroup")
        if group is None or directory.stat().st_gid == group:
            return
        for path in [directory, *directory.rglob("*")]:
            os.chown(path, -1, group)
            path.chmod(path.stat().st_mode | (0o660 if is_writable else 0o440) | (0o2110 if path.is_dir() else 0))

    def _environment(self, container: Json) -> dict[str, str]:
        env = {"PATH": "/usr/local/bin", "HOSTNAME": self.name}
        for entry in container.get("envFrom", []):
            env |= {name: text.decode() for name, text in self._data("secrets", entry["secretRef"]["name"]).items()}
        for variable in container.get("env", []):
            source: Json = variable.get("valueFrom", {})
            if field := source.get("fieldRef"):
                value = self.metadata[field["fieldPath"].removeprefix("metadata.")]
            elif key := source.get("secretKeyRef"):
                value = self._data("secrets", key["name"])[key["key"]].decode()
            elif key := source.get("configMapKeyRef"):
                value = self._data("configmaps", key["name"])[key["key"]].decode()
            else:
                value = _expand(variable["value"], env)
            env[variable["name"]] = value
        return env

    def _run_containers(self, volumes: dict[str, Path]) -> None:
        (main,) = self.spec["containers"]
        containers: list[Json] = [*self.spec.get("initContainers", []), main]
        environments = [self._environment(container) for container in containers]
        binding = {"metadata": {"name": self.name, "uid": self.uid}, "target": {"kind": "Node", "name": NODE}}
        if not self.api.try_call("POST", f"{self.path}/binding", binding):
            return
        self.sandbox = self.network.sandbox()
        self._report_running(is_ready=False)
        succeeded = all(self._run_to_end(*pair, volumes) for pair in zip(containers, environments, strict=True))
        self._report_running(is_ready=False, phase="Succeeded" if succeeded else "Failed")
        self.sandbox.remove()

    def _run_to_end(self, container: Json, env: dict[str, str], volumes: dict[str, Path]) -> bool:
        policy = self.spec["restartPolicy"]
        if policy == "Always" and container not in self.spec["containers"]:
            # An init container does not start again once it has succeeded.
            policy = "OnFailure"
        while not self.deleted.is_set():
            process = self._start(container, env, volumes)
            if "readinessProbe" in container:
                background(lambda process=process: self._probe(container, process))
            elif policy == "Always":
                self._report_running(is_ready=True)
            succeeded = self._wait_for(process) == 0
            if policy == "Never" or (succeeded and policy == "OnFailure") or self.deleted.is_set():
                return succeeded
            self.restarts += 1
            self._report_running(is_ready=False)
            self.deleted.wait(1)
        return False

    def _start(self, container: Json, env: dict[str, str], volumes: dict[str, Path]) -> subprocess.Popen[bytes]:
        assert self.sandbox
        root = self.home / "root"
        (root / "etc").mkdir(parents=True, exist_ok=True)
        search = f"{self.namespace}.svc.cluster.local svc.cluster.local cluster.local"
        (root / "etc/resolv.conf").write_text(f"nameserver {GATEWAY}\nsearch {search}\noptions ndots:5\n")
        hosts = "127.0.0.1 localhost\n"
        if subdomain := self.spec.get("subdomain"):
            hosts += f"{self.sandbox.address} {self.name}.{subdomain}.{self.namespace}.svc.cluster.local {self.name}\n"
        (root / "etc/hosts").write_text(hosts)
        security: Json = self.spec["securityContext"] | container["securityContext"]
        mounts = [
            (str(volumes[mount["name"]]), mount["mountPath"], mount.get("readOnly", False))
            for mount in container.get("volumeMounts", [])
        ]
        description = {
            "root": str(root),
            "network": self.sandbox.name,
            "mounts": [(str(KVORUM), "/usr/local/bin/kvorum", True), *mounts],
            "read_only": security["readOnlyRootFilesystem"],
            "user": security["runAsUser"],
            "group": security["runAsGroup"],
            "groups": [security["fsGroup"]],
            "env": env,
        }
        (self.home / "container.json").write_text(json.dumps(description))
        words = [_expand(word, env) for word in container["command"] + container["args"]]
        with self.log.open("a") as log:
            self.process = subprocess.Popen(self.command(*words), stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        return self.process

    def _wait_for(self, process: subprocess.Popen[bytes]) -> int:
        while process.poll() is None:
            if self.deleted.wait(0.1):
                process.terminate()
                try:
                    process.wait(self.spec["terminationGracePeriodSeconds"])
                except subprocess.TimeoutExpired as error:
                    process.kill()
                    if "subdomain" in self.spec:
                        raise Failure(f"{self.name} did not stop within its grace period") from error
        return process.wait()

    def _probe(self, container: Json, process: subprocess.Popen[bytes]) -> None:
        ports = {port["name"]: port["containerPort"] for port in container["ports"]}
        due = dict.fromkeys(["startupProbe"], 0.0)
        failures = dict.fromkeys(["startupProbe", "livenessProbe", "readinessProbe"], 0)
        while process.poll() is None:
            kind = min(due, key=lambda kind: due[kind])
            if self.deleted.wait(max(0, due[kind] - time.monotonic())):
                return
            probe: Json = container[kind]
            due[kind] = time.monotonic() + probe["periodSeconds"]
            status, _ = self.get(ports[probe["httpGet"]["port"]], probe["httpGet"]["path"], probe["timeoutSeconds"])
            failures[kind] = 0 if 200 <= status < 400 else failures[kind] + 1
            has_failed = failures[kind] >= probe["failureThreshold"]
            if kind == "readinessProbe":
                is_ready = not failures[kind] or (self.is_ready and not has_failed)
                if is_ready != self.is_ready and process.poll() is None:
                    self._report_running(is_ready)
            elif has_failed:
                process.kill()
            elif kind == "startupProbe" and not failures[kind]:
                due = dict.fromkeys(["readinessProbe", "livenessProbe"], 0.0)


def _expand(text: str, env: dict[str, str]) -> str:
    return re.sub(r"\$\((\w+)\)", lambda match: env.get(match[1], match[0]), text)
