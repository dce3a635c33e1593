"""With mTLS, users and an encrypted backup in S3, each loss takes at most one command, and no change of values."""

import json

from bucket import Bucket, Directory
from common import expect, output, until
from lives import QUICK, create_tls_secret
from log_damage import damage_entry
from network import GATEWAY
from release import METRICS_PORT, NAME, Release


class BucketOfPods(Bucket):
    def server_bind(self) -> None:
        self.socket.bind((GATEWAY, 0))


def install(release: Release) -> None:
    bucket = BucketOfPods(Directory(release.home / "bucket"), seed=0)
    endpoint = f"http://{GATEWAY}:{bucket.socket.getsockname()[1]}"
    release.create_secret("s3", {"AWS_ENDPOINT_URL": endpoint, "AWS_ACCESS_KEY_ID": "a", "AWS_SECRET_ACCESS_KEY": "b"})
    release.create_secret("backup", {"key": "a key of at least thirty-two bytes"})
    create_tls_secret(release)
    backup = {"to": "s3://backups/prod", "s3": {"existingSecret": "s3"}, "keySecret": {"name": "backup", "key": "key"}}
    tls = {"client": {"existingSecret": "tls", "requireCertificate": True}}
    # Each command logs in. At the default cost, that can take all of its time on a busy machine.
    settings = QUICK["settings"] | {"bcrypt-cost": 4}
    release.install({"settings": settings, "backup": backup, "tls": tls, "auth": {"enabled": True}})
    release.login = [f"--user=root:{release.secret(f'{NAME}-root', 'password')}"]
    release.settle(3)


def write(release: Release, value: str) -> int:
    """Returns the revision, once the backup has it."""
    revision: int = json.loads(release.kvorum("put", "state", value, "--output=json"))["revision"]

    def is_backed_up() -> bool:
        listed = release.pod(0).execute("kvorum", "backup", "list", "--output=json")
        spans = json.loads(listed.stdout or '{"spans": []}')["spans"]
        return any(span["last"]["revision"] >= revision for span in spans)

    until("the backup has the write", is_backed_up)
    return revision


def expect_state(release: Release, value: str) -> None:
    release.settle(3)
    for ordinal in range(3):
        found = release.kvorum("get", "state", "--output=raw", ordinal=ordinal)
        expect(found == value, f"member {ordinal} has {found!r} instead of {value!r}")
    refused = release.pod(0).execute("kvorum", "get", "state")
    expect("permission" in refused.stderr, f"a read without a role gave {refused}")


def damage_log(release: Release, ordinal: int) -> None:
    # A damaged entry at the very end would count as an unfinished write.
    for value in ("to be damaged", "after the damage"):
        release.kvorum("put", "other", value, ordinal=ordinal)
    claim = release.api.call("GET", f"{release.core}/persistentvolumeclaims/store-{NAME}-{ordinal}")
    data_dir = release.kubelet.home / "volumes" / claim["metadata"]["uid"] / "kvorum"
    damage_entry(data_dir, "to be damaged")
    release.delete_pods(ordinal, abruptly=True)
    until("the damaged data is set aside", lambda: any(data_dir.glob("set-aside-*")))


def recover(release: Release, ordinal: int, *flags: str) -> None:
    """The README's command, once all pods run."""
    for other in range(3):
        until(f"member {other} is alive", lambda other=other: release.pod(other).get(METRICS_PORT, "/livez")[0] == 200)
    output(release.pod(ordinal).execute("kvorum", "recover", "--yes", *flags))


def recoveries(release: Release) -> None:
    install(release)
    first = write(release, "first")
    release.delete_pods(1, volumes=True, abruptly=True)
    expect_state(release, "first")
    damage_log(release, 2)
    expect_state(release, "first")

    for lost in ([0, 1], [0, 1, 2]):
        value = f"before the loss of {len(lost)} volumes"
        write(release, value)
        release.delete_pods(*lost, volumes=True, abruptly=True)
        recover(release, 2)
        expect_state(release, value)

    recover(release, 0, f"--at={first}", "--accounts=newest")
    expect_state(release, "first")
    output(release.pod(1).execute("kvorum", "backup", "verify"))
