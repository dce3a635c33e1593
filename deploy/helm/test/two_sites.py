"""Two releases as the sites of one store, with TLS and users, as in docs/migration/helm.md."""

from common import Json, expect, until
from lives import QUICK, create_tls_secret
from release import METRICS_PORT, NAME, Release

PASSWORD = "p$(a)ss: word"
SITE_PASSWORD = {"name": "passwords", "key": "site"}
SHARED: Json = {
    # A debug build needs up to a second for each login at the default cost.
    "settings": QUICK["settings"] | {"bcrypt-cost": 4},
    "tls": {"client": {"existingSecret": "tls", "requireCertificate": True}},
    "networkPolicy": {"clients": []},
    "auth": {
        "enabled": True,
        "rootPasswordSecret": {"name": "passwords", "key": "root"},
        "users": {"site": {"passwordSecret": SITE_PASSWORD, "roles": ["kvorum:fence"]}},
        "roles": {"kvorum:fence": {"permissions": []}},
    },
}


def _url(site: Release) -> str:
    """The test's DNS knows only the names of pods."""
    return f"https://{NAME}-0.{NAME}-headless.{site.namespace}.svc.cluster.local:2379"


def _standby_of(other: Release) -> Json:
    login = {"user": "site", "passwordSecret": SITE_PASSWORD}
    return {"standby": {"of": [_url(other)], "caSecret": "other", "certSecret": "other"} | login}


def _prepare(east: Release, west: Release) -> None:
    """Each site has its own authority, and gives the other a client certificate."""
    for site, other in ((east, west), (west, east)):
        create_tls_secret(site)
        files = {"ca.crt": "ca.crt", "tls.crt": "app.crt", "tls.key": "app.key"}
        other.create_secret("other", {key: (site.home / name).read_text() for key, name in files.items()})
        site.create_secret("passwords", {"root": "secret", "site": PASSWORD})
        site.login = ["--user=root:secret"]


def _switch(old: Release, new: Release) -> None:
    key = f"before-{new.namespace}"
    old.kvorum("put", key, "kept")
    new.kvorum("promote")
    expect(new.kvorum("get", key).strip() == "kept", "the switch has lost a write")
    new.kvorum("put", key, "changed")
    expect(old.kvorum("get", key).strip() == "changed", "the old site does not copy")
    refused = old.pod(0).execute("kvorum", "put", key, "lost", *old.login)
    expect(f".{new.namespace}.svc" in refused.stderr, f"a write at the old site gave {refused}")


def _upgrade_standby(standby: Release) -> None:
    """Its values differ from the writer's, as they do between the upgrades of the two releases."""
    standby.upgrade({"auth": {"roles": {"early": {"permissions": []}}}, "settings": {"history": "3h"}})
    standby.settle(3)
    jobs = f"/apis/batch/v1/namespaces/{standby.namespace}/jobs"
    until("all Jobs have ended", lambda: all(job["status"].get("succeeded") for job in standby.api.items(jobs)))
    expect("early" not in standby.kvorum("role", "list"), "a standby has changed its roles")


def _fail_over_and_rejoin(old: Release, new: Release) -> None:
    """The commands that repair a fenced site must reach it while none of its pods is ready."""
    pods = old.members()
    for pod in pods:
        old.kubelet.gate(old.namespace, pod.name).clear()
        old.api.call("DELETE", pod.path)
    until("the primary has stopped", lambda: all(pod.process and pod.process.poll() is not None for pod in pods))
    new.kvorum("promote", "--force", "--yes")
    for pod in pods:
        old.kubelet.gate(old.namespace, pod.name).set()

    for ordinal in range(len(pods)):
        old.waits(ordinal, "fenced")
    until("no fenced pod is ready", lambda: not any(pod.is_ready for pod in old.members()))
    old.kvorum("standby", "changes")
    old.kvorum("standby", "rejoin", "--yes")
    old.settle(len(pods))


def two_sites(east: Release) -> None:
    west = Release(east.kubelet, f"{east.namespace}-west")
    try:
        _prepare(east, west)
        # Without its source, a standby waits as it does during a long first copy.
        west.install(SHARED | _standby_of(east), wait=False, hooks=False)
        print(f"    the standby waits: {west.waits(0, 'standby')}")
        external = "https://east.example:2379"
        east.install(SHARED | {"replicas": 1, "service": {"externalUrls": [external]}})
        west.settle(3)
        known = west.kvorum("standby", "list")
        expect(external in known, f"the standby knows only {known}")
        _upgrade_standby(west)

        east.upgrade(_standby_of(west))
        east.settle(1)
        _switch(east, west)
        east.scale(3)
        _switch(west, east)
        role = 'kvorum_site_role{role="standby"} 1'
        until(
            "all members know their role",
            lambda: all(role in pod.get(METRICS_PORT, "/metrics")[1] for pod in west.members()),
        )
        print("    a standby is upgraded and scaled, and two switches lose nothing")
        _fail_over_and_rejoin(east, west)
        print("    a fenced site is not ready, and rejoins")
    finally:
        west.close()


SCENARIOS = (two_sites,)
