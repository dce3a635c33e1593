""".ci/run in a repository of its own, with steps that only record their names."""

import os
import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
# Only `dependencies` stays real. A failing command is followed by another, which `set -e` must not reach.
STEPS = """
sleep() { :; }
stand_in() {
    echo "$1" >>target/ran
    [[ $1 != "${FAILING:-}" ]]
    [[ $1 != "${EDITING:-}" ]] || touch edited
}
for step in $(compgen -A function step_); do
    [[ $step == step_dependencies ]] || eval "$step() { stand_in ${step#step_}; }"
done
"""
PREPARATIONS = {"system", "build", "extras", "released", "programs"}


class Gate(unittest.TestCase):
    def setUp(self) -> None:
        self.root = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.variables = {"PATH": os.environ["PATH"], "CI": "true"}
        self.output = ""
        shutil.copytree(ROOT / ".ci", self.root / ".ci")
        self.write(".ci/jobs.sh", (ROOT / ".ci/jobs.sh").read_text() + STEPS)
        self.write(".gitignore", "target\n")
        self.write("tools/install", "#!/bin/sh\necho target\n")
        self.write("target/bin/cargo-deny", '#!/bin/sh\n[ "$3" != "${FAILING:-}" ]\n')
        self.git("init")
        self.commit()

    def write(self, name: str, text: str) -> None:
        path = self.root / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
        path.chmod(0o755)

    def git(self, *words: str) -> None:
        command = ["git", "-c", "user.name=a", "-c", "user.email=a@example.com", *words]
        subprocess.run(command, cwd=self.root, env=self.variables, capture_output=True, check=True)

    def commit(self) -> None:
        self.git("add", ".")
        self.git("commit", "--allow-empty", "--message", "change")

    def steps(self, line: str, code: int, **variables: str) -> set[str]:
        """Returns the steps that ran."""
        self.write("target/ran", "")
        command = [str(self.root / ".ci/run"), *line.split()]
        ran = subprocess.run(command, env=self.variables | variables, capture_output=True, text=True, check=False)
        self.output = ran.stdout + ran.stderr
        self.assertEqual(ran.returncode, code, self.output)
        return set((self.root / "target/ran").read_text().split())

    def test_release_resumes_with_the_step_that_failed(self) -> None:
        first = self.steps("release", 1, FAILING="moving")
        second = self.steps("release", 1, FAILING="quota")
        self.assertEqual(first & second, PREPARATIONS | {"moving"})
        self.assertEqual(self.steps("release", 0), PREPARATIONS | {"quota"})
        self.assertRegex(self.output, r"\ntests .* passed in an earlier run")
        self.assertIn("tests", self.steps("", 0))

    def test_release_runs_every_step(self) -> None:
        self.steps("--help", 0)
        offered = set(self.output.partition("steps:")[2].split())
        # `fast` is a part of `tests`, and `dependencies` does not record its name.
        self.assertEqual(offered - self.steps("release", 0), {"fast", "dependencies"})

    def test_step_counts_only_for_its_commit_and_its_settings(self) -> None:
        self.steps("release format", 0, KVORUM_TEST_SCALE="1")
        self.assertEqual(self.steps("release format", 0), {"format"})
        self.assertEqual(self.steps("release format", 0), set())
        self.commit()
        self.assertEqual(self.steps("release format", 0), {"format"})

    def test_changed_checkout_neither_resumes_nor_records(self) -> None:
        self.steps("release format macos", 1, EDITING="macos")
        self.assertEqual(self.steps("release format macos", 0), {"format", "macos"})
        (self.root / "edited").unlink()
        self.assertEqual(self.steps("release format macos", 0), {"macos"})

    def test_missing_advisories_fail_only_where_they_are_required(self) -> None:
        for line in ("", "release dependencies"):
            self.steps(line, 0, FAILING="fetch")
            self.assertIn("not checked: advisories", self.output.partition("=== times")[2])
        self.steps("release dependencies", 1, FAILING="fetch", REQUIRE_ADVISORIES="1")
        self.steps("dependencies", 0, REQUIRE_ADVISORIES="1")
        self.assertNotIn("not checked", self.output)


if __name__ == "__main__":
    unittest.main()
