"""The chart applies the settings that the cluster shares, with Helm and by render and apply."""

import json
from collections.abc import Callable

import syncs
from common import Json, expect, until
from release import Release

HOUR_MS = 3_600_000
# The members stop at once.
BASE: Json = {"stop-delay": "0"}


def _change_settings(release: Release, apply: Callable[[Json], object]) -> None:
    """Takes a cluster of one without such values, and the way to change its values."""

    def has(hours: int, key_bytes: int) -> bool:
        shown = release.pod(0).execute("kvorum", "settings", "--output=json")
        found: Json = json.loads(shown.stdout) if shown.returncode == 0 else {}
        return (found.get("history_ms"), found.get("key_bytes_max")) == (hours * HOUR_MS, key_bytes)

    def logs() -> str:
        pods = release.kubelet.pods_in(release.namespace)
        return "".join(pod.log.read_text() for pod in pods if "-settings-" in pod.name)

    release.kvorum("settings", "set", "history", "3h")
    apply({"settings": BASE | {"key-bytes-max": "8Ki"}})
    release.settle(1)
    until("the limit is raised, and the history is left alone", lambda: has(3, 8192))

    shorter = BASE | {"history": "2h", "key-bytes-max": "16Ki"}
    apply({"settings": shorter})
    release.settle(1)
    until("the shorter history is refused", lambda: "was not shortened" in logs())
    expect(has(3, 8192), "a refused change has taken effect")

    apply({"settings": shorter, "allowShorterHistory": True, "softQuota": "3Gi"})
    until("both values are applied", lambda: has(2, 16384))
    until("the soft quota is applied", lambda: "3GiB" in release.pod(0).execute("kvorum", "settings").stdout)
    print("    only values that are set are applied, and a shorter history only if it is allowed")


def shared_settings(release: Release) -> None:
    release.install({"replicas": 1, "settings": BASE})
    release.settle(1)
    _change_settings(release, release.upgrade)


def synced_shared_settings(release: Release) -> None:
    repository = syncs.found(release, {"replicas": 1, "settings": BASE})
    _change_settings(release, repository.sync)
    repository.sync({"settings": BASE})
    pods = f"{release.core}/pods?labelSelector=app.kubernetes.io/component=settings"
    until("no pod can set the old values again", lambda: not release.api.items(pods))


SCENARIOS = (shared_settings, synced_shared_settings)
