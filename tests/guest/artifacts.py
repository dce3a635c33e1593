"""The binaries under test, and the packages and images that the scripts of a release make of them."""

import re
import shutil
import subprocess
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path

import host
from runner import ROOT


@dataclass
class Binaries:
    """A binary that no flag names is built when a part first needs it."""

    given_kvorum: Path | None
    given_previous: Path | None

    @cached_property
    def kvorum(self) -> Path:
        return self.given_kvorum or Path(build("tools/package/program", "amd64"))

    @cached_property
    def previous(self) -> Path:
        """The last release of kvorum."""
        return self.given_previous or Path(build("tools/release/build"))


def build(script: str, *arguments: str) -> str:
    print("running", script, *arguments, flush=True)
    with host.locked("build"):
        return host.run(ROOT / script, *arguments)


def version(kvorum: Path) -> str:
    return host.run(kvorum, "--version").split()[1]


def release_sources(release: str) -> Path:
    """Returns a directory with the packaging scripts, the unit and the manual of a released version."""
    commit = host.run(ROOT / "tools/release/commit", release)

    def extract(directory: Path) -> None:
        archive = directory / "sources.tar"
        host.run("git", "-C", ROOT, "archive", "--output", archive, commit, "Cargo.toml", "deploy", "docs", "tools")
        host.run("tar", "--extract", "--file", archive, "--directory", directory)

    return host.cached("sources", [commit], extract)


def deb(kvorum: Path, sources: Path = ROOT) -> Path:
    """Returns the .deb. It is not compressed, and its manual and completion scripts are empty, to install faster."""
    scripts = sources / "tools/package"

    def pack(directory: Path) -> None:
        extras = directory / "extras"
        (extras / "manual").mkdir(parents=True)
        (extras / "completion").mkdir()
        for name in ("kvorum.bash", "kvorum.fish", "_kvorum"):
            (extras / "completion" / name).touch()
        for name in ("LICENSE-MIT", "LICENSE-APACHE", "README.md"):
            shutil.copy(ROOT / name, extras)
        host.run(scripts / "deb", "amd64", kvorum, extras, directory, variables={"UNCOMPRESSED": "1"})

    packed = [kvorum, sources / "deploy/kvorum.service", *sorted(sources.glob("deploy/package/*"))]
    return next(host.cached("deb", [scripts / "deb", scripts / "common.sh", *packed], pack).glob("*.deb"))


def images(kvorum: Path) -> Path:
    """Returns the archive with the three images of docs/migration/containers.md. They lack only licences and public CAs."""
    scripts = ROOT / "tools/package"

    def pack(directory: Path) -> None:
        tree = directory / "tree"
        host.run(scripts / "image-files", kvorum, tree)
        copy_libraries(kvorum, tree)
        (tree / "etc").mkdir()
        (tree / "etc/passwd").write_text("root:x:0:0::/:/sbin/nologin\nnonroot:x:65532:65532::/data:/sbin/nologin\n")
        (tree / "etc/group").write_text("root:x:0:\nnonroot:x:65532:\n")
        host.run(scripts / "images", "amd64", version(kvorum), tree, directory / "images.tar")
        shutil.rmtree(tree)

    return host.cached("images", [kvorum, scripts / "image-files", scripts / "images"], pack) / "images.tar"


def copy_libraries(binary: Path, tree: Path) -> None:
    """Copies the host's shared libraries that a binary needs into the tree of an image. A static one needs none."""
    listing = subprocess.run(["ldd", binary], capture_output=True, text=True, check=False).stdout
    for library in re.findall(r"/\S+", listing):
        host.run("install", "-D", library, f"{tree}{library}")
