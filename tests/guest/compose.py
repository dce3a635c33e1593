"""The images and each Compose file under Docker, as docs/migration/containers.md describes them."""

import json
import re
from typing import Any

import artifacts
from part import Part, require
from runner import ROOT
from vm import Guest


class Project:
    """A Compose file with all of its profiles. Services whose images are only in a registry cannot run."""

    def __init__(self, guest: Guest, file: str) -> None:
        self.guest = guest
        self.compose = f"docker compose --file /payload/deploy/{file} --profile '*'"
        self.services: dict[str, Any] = json.loads(guest.run(f"{self.compose} config --format json"))["services"]
        self.available = [name for name, service in self.services.items() if service.get("pull_policy") == "never"]

    def up(self) -> list[str]:
        """Returns the containers when their health checks pass."""
        self.guest.run(f"{self.compose} up --detach --wait {' '.join(self.available)}")
        return self.guest.run("docker ps --all --format '{{.Names}}' | sort").split()

    def missing_images(self) -> list[str]:
        return [f"{name} ({service['image']})" for name, service in self.services.items() if name not in self.available]

    def mounted_paths(self) -> list[str]:
        volumes = [volume for service in self.services.values() for volume in service.get("volumes", [])]
        return [volume["source"] for volume in volumes if volume["type"] == "bind"]


def test(part: Part) -> None:
    scenarios = {"compose.raft-kv-store.yaml": raft_kv_store, "compose.raft-kv.yaml": raft_kv}
    untested = {file.name for file in ROOT.glob("deploy/compose*.yaml")} - scenarios.keys()
    require(not untested, f"there is no test for {untested}")

    part.add(artifacts.images(part.binaries.kvorum), "images.tar")
    part.add(part.binaries.kvorum, "bin/kvorum")
    part.add(ROOT / "deploy", "deploy")
    guest = part.boot(memory_mib=3072)
    part.report_versions("docker.io", "docker-compose", "containerd", "runc")
    guest.run("systemctl start docker; docker load --input /payload/images.tar")

    part.report("docker run")
    single_container(guest)

    for file, scenario in scenarios.items():
        project = Project(guest, file)
        part.report(f"{file}; not run, for lack of their images: {', '.join(project.missing_images())}")
        # Docker would mount an empty directory in place of a missing file.
        guest.run(f"ls {' '.join(project.mounted_paths())}")
        scenario(project)
        guest.run(f"{project.compose} down --volumes")
        guest.expect("docker ps --all --quiet; docker volume ls --quiet", "")


def single_container(guest: Guest) -> None:
    page = (ROOT / "docs/migration/containers.md").read_text()
    printed = dict(re.findall(r"^docker (run|exec) (.*)$", page, re.MULTILINE))
    require(len(printed) == 2, "docs/migration/containers.md no longer shows `docker run` and `docker exec`")
    start = f"docker run --detach --name CONTAINER {printed['run']}"

    guest.run(start)
    guest.wait("the member is healthy", f"docker exec {printed['exec']}")
    guest.run("kvorum put greeting hello; docker rm --force CONTAINER")

    guest.run(start)
    guest.wait("a new container is healthy", f"docker exec {printed['exec']}")
    guest.expect("kvorum get greeting", "hello")
    guest.run("docker rm --force CONTAINER; docker volume rm kvorum")


def raft_kv_store(project: Project) -> None:
    guest = project.guest
    containers = project.up()
    for port in (9091, 9092, 9093):
        guest.run(f"curl -sSf 127.0.0.1:{port}/health 127.0.0.1:{port}/status")
        guest.run(f"curl -sSf 127.0.0.1:{port}/metrics | grep -x 'etcd_server_has_leader 1'")
    survive_restarts(project, containers[0], [8081, 8082, 8083])


def raft_kv(project: Project) -> None:
    guest = project.guest
    containers = project.up()
    guest.run("""curl -sSf 127.0.0.1:7001/kv --json '{"key": "greeting", "value": "hello"}'""")
    for number in range(1, 6):
        guest.expect(f"curl -sSf 127.0.0.1:700{number}/kv/greeting | jq -r .value", "hello")
        guest.run(f"curl -sSf 127.0.0.1:600{number}/readyz")

    # The service `ui` serves the console, and forwards its requests to the members.
    guest.run("curl -sSfL -H 'Accept: text/html' localhost:3000 | grep '<title>'")
    guest.expect("curl -sSf localhost:3000/via/raft-kv-5:7000/kv/greeting | jq -r .value", "hello")
    survive_restarts(project, containers[0], [8001, 8002, 8003, 8004, 8005])


def survive_restarts(project: Project, first_container: str, grpc_ports: list[int]) -> None:
    guest = project.guest
    endpoints = [f"--endpoints 127.0.0.1:{port}" for port in grpc_ports]

    def expect_on_all_members(value: str) -> None:
        for endpoint in endpoints:
            guest.wait("the member has a quorum", f"kvorum status --only {endpoint}")
            guest.expect(f"kvorum get state {endpoint}", value)

    guest.run(f"kvorum put state started {endpoints[0]}")
    expect_on_all_members("started")
    require(inspect_all(guest, "RestartCount") == {"0"}, "a container has failed at its first start")

    # `docker kill` would turn the restart policy off.
    pid = guest.run("docker inspect --format '{{.State.Pid}}' " + first_container)
    guest.run(f"kill -KILL {pid}; kvorum put state killed {endpoints[1]}")
    expect_on_all_members("killed")

    # Docker kills a container that outlasts its grace period, and reports 137.
    guest.run(f"{project.compose} stop")
    exit_codes = inspect_all(guest, "State.ExitCode")
    require(exit_codes == {"0"}, f"the containers stopped with the exit codes {exit_codes}")

    guest.run(f"{project.compose} down")
    project.up()
    expect_on_all_members("killed")
    guest.run(f"kvorum put state recreated {endpoints[-1]}")
    expect_on_all_members("recreated")


def inspect_all(guest: Guest, field: str) -> set[str]:
    """Returns the values that a field of `docker inspect` has among all containers."""
    return set(guest.run("docker inspect --format '{{." + field + "}}' $(docker ps --all --quiet)").split())
