"""Upgrades from the chart of 0.3.0, and the check of an update, judged by the API server. No pod runs here."""

import subprocess

from common import CHART, Json, expect, output, released_chart
from control_plane import Api
from release import helm, kubectl

NAMESPACE = "upgrades"
SETS = f"/apis/apps/v1/namespaces/{NAMESPACE}/statefulsets"
# Values of 0.3.0. With a fixed tag, the new chart only repeats the flags as variables.
VALUES: Json = {
    "image": {"tag": "latest"},
    "tls": {"peer": {"existingSecret": "peers"}},
    "settings": {"history": 24, "quota-bytes": "8GiB", "lease-reads": True},
}


def without_repeated_flags(spec: Json) -> Json:
    """Removes the variables that have the name and the value of a flag."""
    container: Json = spec["template"]["spec"]["containers"][0]
    for flag in container["args"]:
        name, _, value = flag.removeprefix("--").partition("=")
        repeated = {"name": f"KVORUM_{name.replace('-', '_').upper()}", "value": value or "true"}
        container["env"] = [variable for variable in container["env"] if variable != repeated]
    return spec


def check(api: Api) -> None:
    api.create_namespace(NAMESPACE)
    released = released_chart(api.home)

    def run_helm(*arguments: str, values: Json | None = None) -> subprocess.CompletedProcess[str]:
        return helm(api, "--namespace", NAMESPACE, *arguments, values=values)

    def spec_of(release: str) -> Json:
        return without_repeated_flags(api.call("GET", f"{SETS}/{release}-kvorum")["spec"])

    specs: list[Json] = []
    for chart in (released, CHART):
        rendered = output(run_helm("template", "synced", str(chart), values=VALUES))
        output(kubectl(api, "apply", "--filename=-", stdin=rendered))
        specs.append(spec_of("synced"))
    expect(specs[0] == specs[1], f"a sync has changed the StatefulSet: {specs}")

    output(run_helm("install", "old", str(released), values=VALUES | {"podLabels": {"team": "a"}}))
    before = spec_of("old")
    upgrade = ("upgrade", "old", str(CHART), "--reuse-values")
    # No member is ready, but there is no cluster to lose before it is founded.
    output(run_helm(*upgrade))
    expect(spec_of("old") == before, f"an upgrade has changed the StatefulSet from {before} to {spec_of('old')}")

    founded = (*upgrade, "--set=newCluster=false", "--dry-run=server")
    output(run_helm(*founded, "--set=service.port=80"))
    refused = run_helm(*founded, "--set=settings.history=48")
    expect("only 0 of 3 members are ready" in refused.stderr, f"an update of unready members gave {refused}")
    notes = output(run_helm(*founded, "--set=settings.history=48,updateWhileUnready=true"))
    expect("WARNING: updateWhileUnready is true" in notes, f"no warning in {notes}")
    print("    the StatefulSet of 0.3.0 keeps its settings; an update of unready members is refused")
