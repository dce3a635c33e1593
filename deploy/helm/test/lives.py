"""The ordinary life of an installation. No step needs more than Helm, or the deletion of a pod or a claim."""

import json
import ssl
import subprocess

from common import CHART, KVORUM, ROOT, Json, expect, output, released_chart, run, until
from release import NAME, Release
from rendering import USERS
from writers import Writers

# Stops take a second instead of five. `life` runs with the defaults.
QUICK: Json = {"settings": {"stop-delay": "1s"}}


def scale(release: Release, writers: Writers, replicas: int) -> None:
    before = release.members()
    with writers.during(f"scale {len(before)} to {replicas}"):
        release.scale(replicas)
    staying = [pod for pod in before if int(pod.name.removeprefix(f"{NAME}-")) < replicas]
    expect(not any(pod.deleted.is_set() for pod in staying), "scaling has restarted a member")


def restart_in_order(release: Release, writers: Writers) -> None:
    before = release.members()
    with writers.during("rolling restart"):
        release.upgrade({"podAnnotations": {"after": before[0].uid}})
        release.settle(len(before))
    expect(all(pod.deleted.is_set() for pod in before), "a member was not restarted")


def lose_volume(release: Release, writers: Writers, ordinal: int) -> None:
    size = len(release.members())
    with writers.during(f"delete volume {ordinal} of {size}"):
        release.delete_pods(ordinal, volumes=True)
        release.settle(size)


def short_life(release: Release) -> None:
    release.install(QUICK)
    release.settle(3)
    expect(release.pod(0).get(2380, "/version")[0] != 404, "the peer port takes plaintext, as the client port does")
    writers = Writers(release)
    lose_volume(release, writers, 0)
    scale(release, writers, 5)
    scale(release, writers, 1)


def life(release: Release) -> None:
    release.install()
    release.settle(3)
    writers = Writers(release)
    restart_in_order(release, writers)
    for ordinal in range(3):
        lose_volume(release, writers, ordinal)
    scale(release, writers, 5)
    for ordinal in range(5):
        lose_volume(release, writers, ordinal)
    scale(release, writers, 3)
    for ordinal in range(3):
        with writers.during(f"member {ordinal} falls silent and returns at another address"):
            release.delete_pods(ordinal, abruptly=True)
            release.settle(3)
    with writers.during("all members return at other addresses at once", may_pause=True):
        release.delete_pods(0, 1, 2, abruptly=True)
        release.settle(3)
    scale(release, writers, 1)
    # Members 1 and 2 come back with the volumes that they had before shrinking.
    scale(release, writers, 3)


def rollback(release: Release) -> None:
    release.install(QUICK)
    writers = Writers(release)
    scale(release, writers, 5)
    for revision, size in (("1", 3), ("2", 5)):
        with writers.during(f"roll back to {size} members"):
            output(release.helm("rollback", NAME, revision, "--wait"))
            release.settle(size)


def upgrade_of_released_chart(release: Release) -> None:
    release.install(QUICK, chart=released_chart(release.home))
    writers = Writers(release)
    restart_in_order(release, writers)
    scale(release, writers, 1)


def without_claims(release: Release) -> None:
    """Each restart loses a volume."""
    release.install(QUICK | {"storage": {"persistent": False}})
    restart_in_order(release, Writers(release))


def even_size(release: Release) -> None:
    notes = release.install(QUICK | {"replicas": 4})
    expect("4 members tolerate no more failures than 3" in notes, f"no warning in {notes}")
    release.settle(4)
    writers = Writers(release)
    lose_volume(release, writers, 3)
    scale(release, writers, 2)
    scale(release, writers, 3)


def preferred_leader(release: Release) -> None:
    release.install(QUICK | {"leaders": {"preferred": [2], "lastResort": [0]}})
    until("member 2 leads", lambda: release.leader() == f"{NAME}-2")
    with Writers(release).during("the preferred leader leaves and returns"):
        pod = release.pod(2)
        release.kubelet.gate(release.namespace, pod.name).clear()
        release.api.call("DELETE", pod.path)
        until("member 1 leads", lambda: release.leader() == f"{NAME}-1")
        release.kubelet.gate(release.namespace, pod.name).set()
        until("member 2 leads again", lambda: release.leader() == f"{NAME}-2")
        release.settle(3)


def create_tls_secret(release: Release) -> ssl.SSLContext:
    """Creates the Secret `tls`, as an administrator would. Returns the TLS of a client with the user `app`."""
    home = release.home
    run(KVORUM, "cert", "client", "app", "--dir", home)
    names = f"subjectAltName=DNS:*.{NAME}-headless.{release.namespace}.svc.cluster.local"
    request = ("req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=kvorum")
    extensions = ("-addext", names, "-addext", "basicConstraints=CA:FALSE")
    authority = ("-CA", home / "ca.crt", "-CAkey", home / "ca.key")
    run("openssl", *request, *extensions, *authority, "-keyout", home / "tls.key", "-out", home / "tls.crt")
    release.create_secret("tls", {name: (home / name).read_text() for name in ("ca.crt", "tls.crt", "tls.key")})
    context = ssl.create_default_context(cafile=home / "ca.crt")
    context.load_cert_chain(home / "app.crt", home / "app.key")
    # The writers connect to addresses. The Jobs and `settle` check the names.
    context.check_hostname = False
    return context


def users_and_client_tls(release: Release) -> None:
    context = create_tls_secret(release)
    release.create_secret("app", {"password": "p$(a)ss: word"})
    tls = {"peer": {"existingSecret": "tls"}, "client": {"existingSecret": "tls", "requireCertificate": True}}
    release.install(QUICK | {"tls": tls, "auth": {"enabled": True} | USERS})
    password = release.secret(f"{NAME}-root", "password")
    release.login = [f"--user=root:{password}"]
    release.settle(3)

    expect(release.pod(0).get(2379, "/version")[0] != 200, "the client port takes plaintext")
    for login in ([], ["--user=app:p$(a)ss: word"]):
        refused = release.pod(0).execute("kvorum", "put", "other", "1", *login)
        expect("permission" in refused.stderr, f"a write outside the permissions gave {refused}")

    writers = Writers(release, context, {"name": "app", "password": "p$(a)ss: word"})
    scale(release, writers, 5)
    lose_volume(release, writers, 0)
    scale(release, writers, 3)

    release.upgrade({"auth": {"users": {"second": USERS["users"]["app"]}}})
    expect("second" in release.kvorum("user", "list"), "an upgrade has not added the user")
    release.uninstall()
    release.install(QUICK | {"tls": tls, "auth": {"enabled": True}})
    release.settle(3)
    writers.verify()


def users_added_later(release: Release) -> None:
    release.install(QUICK)
    release.upgrade({"auth": {"enabled": True}})
    refused = release.pod(0).execute("kvorum", "put", "a", "1")
    expect("authentication is enabled" in refused.stderr, f"a write without a user gave {refused}")
    release.login = [f"--user=root:{release.secret(f'{NAME}-root', 'password')}"]
    release.scale(1)


def start_from(release: Release, claim: str, path: str, values: Json | None = None, bump: int = 0) -> None:
    """The manual's commands for a claim that only one node can mount."""
    snapshot = {"path": path, "volume": {"persistentVolumeClaim": {"claimName": claim}}, "revisionBump": bump}
    release.install(QUICK | {"replicas": 1, "initialSnapshot": snapshot} | (values or {}))
    release.upgrade({"replicas": 3, "initialSnapshot": {"path": ""}})
    release.settle(3)


def kvorum_snapshot(release: Release) -> None:
    release.install(QUICK | {"storage": {"name": "first"}})
    writers = Writers(release)
    with writers.during("before the snapshot"):
        release.settle(3)
    saved = subprocess.check_output(release.pod(1).command("kvorum", "snapshot", "save", "-"), stderr=subprocess.PIPE)
    (release.create_claim("backups") / "a.snapshot").write_bytes(saved)
    release.uninstall()
    snapshot = {"path": "a.snapshot", "volume": {"persistentVolumeClaim": {"claimName": "backups"}}}
    refused = release.helm("install", NAME, CHART, "--set=storage.name=first", values={"initialSnapshot": snapshot})
    expect("of an earlier installation exist" in refused.stderr, f"a snapshot over old claims gave {refused}")
    release.install(QUICK | {"initialSnapshot": snapshot})
    release.settle(3)
    writers.expect_new_cluster()
    # The member that has read the snapshot must not go back to it.
    lose_volume(release, writers, 0)


def backup(release: Release) -> None:
    """The cluster is lost with all its volumes, and another one starts from its encrypted backup."""
    release.create_claim("backups")
    release.create_secret("backup", {"key": "a key of at least thirty-two bytes"})
    source = {
        "volume": {"persistentVolumeClaim": {"claimName": "backups"}},
        "keySecret": {"name": "backup", "key": "key"},
    }
    release.install(QUICK | {"storage": {"name": "first"}, "backup": source | {"to": "first"}})
    writers = Writers(release)
    with writers.during("before the loss"):
        release.settle(3)
    revision = json.loads(release.kvorum("put", "last", "1", "--output=json"))["revision"]
    verify = ("kvorum", "backup", "verify", "/backup/first", f"--at={revision}")
    until("the backup has the last write", lambda: release.pod(1).execute(*verify).returncode == 0 or None)
    release.uninstall()
    release.install(QUICK | {"backup": source | {"to": "second"}, "initialBackup": {"from": "first", "at": revision}})
    release.settle(3)
    writers.expect_new_cluster()
    lose_volume(release, writers, 0)
    release.kvorum("backup", "verify", "/backup/second")


def etcd_snapshot(release: Release) -> None:
    """The move from another chart: the snapshot has users, and lies in the claim of an etcd with another user ID."""
    tools = ROOT / "target/tools/bin"
    flags = ["--data-dir=etcd", "--client-port=22379", "--peer-port=22380"]
    etcdctl = (tools / "etcd-ref-ctl", "--endpoints=127.0.0.1:22379", "--dial-timeout=60s", "--command-timeout=60s")
    file = release.create_claim("data-etcd-0") / "move.db"
    with subprocess.Popen([tools / "etcd-ref", *flags], cwd=release.home, stderr=subprocess.DEVNULL) as etcd:
        try:
            run(*etcdctl, "put", "from", "etcd")
            run(*etcdctl, "user", "add", "root:secret")
            run(*etcdctl, "auth", "enable")
            run(*etcdctl, "--user=root:secret", "snapshot", "save", file)
        finally:
            etcd.kill()
    run("chown", "-R", "1001:1001", file.parent)
    release.create_secret("old", {"password": "secret"})
    release.login = ["--user=root:secret"]
    auth = {"enabled": True, "rootPasswordSecret": {"name": "old", "key": "password"}}
    start_from(release, "data-etcd-0", "move.db", {"auth": auth}, bump=1_000_000_000)
    for ordinal in range(3):
        expect(release.kvorum("get", "from", "--output=raw", ordinal=ordinal) == "etcd", "etcd's key is missing")
    written = release.kvorum("put", "after", "1", "--output=json")
    expect(json.loads(written)["revision"] > 1_000_000_000, f"the revision was not raised: {written}")


SCENARIOS = (
    short_life,
    life,
    rollback,
    upgrade_of_released_chart,
    without_claims,
    even_size,
    preferred_leader,
    users_and_client_tls,
    users_added_later,
    kvorum_snapshot,
    backup,
    etcd_snapshot,
)
