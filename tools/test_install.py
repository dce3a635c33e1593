"""tools/install in a checkout of its own, with stand-ins for the package managers."""

import os
import shutil
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

TABLE = """
shell = { apt = ["shell-package"], programs = ["stand-in-shell"] }
server = { conda = ["server=1"], programs = ["stand-in-server"] }
[book]
version = "1.0"
conda = ["book={version}"]
cargo = "book@{version}"
"""
# Each stand-in records its call. The file `kill` makes it kill the installer, after it has written a part of its files.
STAND_IN = """#!/bin/sh
echo "${0##*/} $*" >>"$CHECKOUT/calls"
%s
if [ -e "$CHECKOUT/kill" ]; then rm "$CHECKOUT/kill"; kill -KILL $PPID; fi
"""
# `mkdir` fails if files of an earlier installation remain. The pause lets simultaneous calls overlap.
MICROMAMBA = 'mkdir "$5" "$5/bin" || exit; sleep 0.2'
CARGO = 'mkdir -p "$8/bin"'
APT_GET = """
case $1 in
update) touch "$CHECKOUT/lists" ;;
install)
    [ -e "$CHECKOUT/lists" ] || { echo 'E: Unable to locate package' >&2; exit 100; }
    if [ -e "$CHECKOUT/busy" ]; then rm "$CHECKOUT/busy"; echo 'E: Could not get lock' >&2; exit 100; fi
    touch "$CHECKOUT/bin/stand-in-shell"; chmod +x "$CHECKOUT/bin/stand-in-shell"; sleep 0.2 ;;
esac"""


class Checkout(unittest.TestCase):
    def setUp(self):
        self.root = Path(self.enterContext(tempfile.TemporaryDirectory())).resolve()
        for folder in ("tools", "bin"):
            (self.root / folder).mkdir()
        shutil.copy(Path(__file__).with_name("install"), self.root / "tools")
        (self.root / "tools/tools.toml").write_text(TABLE)
        (self.root / "calls").touch()
        # The PATH has nothing else, so no real package manager can run.
        for program in ("chmod", "mkdir", "rm", "sleep", "touch"):
            (self.root / "bin" / program).symlink_to(shutil.which(program))
        for program, script in {"micromamba": MICROMAMBA, "cargo": CARGO, "apt-get": APT_GET, "dpkg": ""}.items():
            self.add_program(program, script)

    def add_program(self, name, script):
        (self.root / "bin" / name).write_text(STAND_IN % script)
        (self.root / "bin" / name).chmod(0o755)

    def start(self, *names):
        variables = {"PATH": str(self.root / "bin"), "CHECKOUT": str(self.root)}
        command = [sys.executable, self.root / "tools/install", *names]
        return subprocess.Popen(command, env=variables, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)

    def finish(self, process, code=0):
        """Returns the standard output of a success, and the message of a failure."""
        stdout, stderr = process.communicate(timeout=120)
        self.assertEqual(process.returncode, code, stderr)
        return stderr if code else stdout

    def install(self, *names, code=0):
        return self.finish(self.start(*names), code)

    def calls(self):
        return [" ".join(line.split()[:2]) for line in (self.root / "calls").read_text().splitlines()]


class OwnDirectory(Checkout):
    def test_simultaneous_calls_install_once_and_print_the_directory(self):
        for process in [self.start("book") for _ in range(3)]:
            self.assertEqual(self.finish(process), f"{self.root}/target/tools/book\n")
        self.assertEqual(self.calls(), ["micromamba create"])

    def test_a_new_version_replaces_only_its_tool(self):
        self.install("book", "server")
        (self.root / "tools/tools.toml").write_text(TABLE.replace('"1.0"', '"2.0"'))
        self.install("book", "server")
        versions = [line.split()[-1] for line in (self.root / "calls").read_text().splitlines()]
        self.assertEqual(versions, ["book=1.0", "server=1", "book=2.0"])

    def test_an_interrupted_installation_is_repeated(self):
        (self.root / "kill").touch()
        self.install("book", code=-9)
        self.install("book")
        self.assertEqual(self.calls(), ["micromamba create"] * 2)

    def test_without_micromamba_a_tool_is_built_or_the_error_says_what_is_missing(self):
        (self.root / "bin/micromamba").unlink()
        self.install("book")
        self.assertEqual(self.calls(), ["cargo install"])
        self.assertIn("cannot install server: micromamba is not on the PATH", self.install("server", code=1))

    def test_a_program_of_the_machine_takes_the_place_of_a_download(self):
        self.add_program("stand-in-server", "")
        directory = Path(self.install("server").strip())
        self.assertEqual((directory / "bin/stand-in-server").resolve(), self.root / "bin/stand-in-server")
        self.assertEqual(self.calls(), [])

    def test_an_unknown_name_installs_nothing(self):
        self.assertIn("unknown tool 'boook'", self.install("book", "boook", code=2))
        self.assertEqual(self.calls(), [])


class System(Checkout):
    def setUp(self):
        super().setUp()
        if os.geteuid() != 0:
            self.assertIn("run `sudo apt-get install shell-package`", self.install("shell", code=1))
            self.skipTest("only root can install Debian's packages")

    def test_simultaneous_calls_install_once_and_fetch_missing_lists(self):
        for process in [self.start("shell") for _ in range(3)]:
            self.finish(process)
        self.assertEqual(self.calls(), ["apt-get install", "dpkg --configure", "apt-get update", "apt-get install"])

    def test_the_lock_of_another_program_is_awaited(self):
        for file in ("lists", "busy"):
            (self.root / file).touch()
        self.install("shell")
        self.assertEqual(self.calls(), ["apt-get install"] * 2)

    def test_an_interrupted_installation_is_repeated_although_its_program_exists(self):
        for file in ("lists", "kill"):
            (self.root / file).touch()
        self.install("shell", code=-9)
        self.install("shell")
        self.install("shell")
        self.assertEqual(self.calls(), ["apt-get install"] * 2)


if __name__ == "__main__":
    unittest.main()
