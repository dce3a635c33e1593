"""Runs the tests of the chart. `run` starts this in namespaces of its own."""

import shutil
import sys
import tempfile
import time
import traceback
from collections.abc import Callable
from pathlib import Path

import accidents
import lives
import rendering
from common import crashes, expect, run
from control_plane import Api
from kubeadm import kubeadm
from kubelet import Kubelet
from release import Release

SCENARIOS: dict[str, Callable[[Release], None]] = {
    scenario.__name__.replace("_", "-"): scenario for scenario in (*lives.SCENARIOS, *accidents.SCENARIOS, kubeadm)
}
GATE = ["short-life", "rendering"]


def run_scenario(kubelet: Kubelet, name: str) -> None:
    release = Release(kubelet, name)
    try:
        SCENARIOS[name](release)
    except Exception:
        for pod in kubelet.pods_in(name)[-8:]:
            print(f"--- {pod.log}", *pod.log.read_text().splitlines()[-8:], sep="\n")
        raise
    finally:
        release.close()
    expect(name in GATE or not release.long_pauses, f"writes paused for too long: {release.long_pauses}")


def main() -> int:
    known = [*SCENARIOS, "rendering"]
    names = known if sys.argv[1:] == ["--full"] else sys.argv[1:] or GATE
    if unknown := set(names) - set(known):
        print(f"unknown tests: {', '.join(unknown)} (give --full, or some of {', '.join(known)})", file=sys.stderr)
        return 2
    started = time.monotonic()
    home = Path(tempfile.mkdtemp(prefix="kvorum-chart-"))
    run("ip", "link", "set", "lo", "up")
    api = Api(home / "control-plane")
    api.start_controllers()
    kubelet = Kubelet(api, home)
    failed: list[str] = []
    for name in names:
        print(f"--- {name} ({time.monotonic() - started:.0f} s)")
        try:
            if name == "rendering":
                rendering.check_without_cluster(api)
                rendering.check_with_api_server(api)
            else:
                run_scenario(kubelet, name)
            expect(not crashes, "\n".join(crashes))
        except Exception:  # noqa: BLE001 - the test fails with it
            traceback.print_exc()
            crashes.clear()
            failed.append(name)
    print(f"--- done ({time.monotonic() - started:.0f} s)")
    if failed:
        print(f"FAILED: {', '.join(failed)}; logs and volumes are in {home}", file=sys.stderr)
        return 1
    shutil.rmtree(home, ignore_errors=True)
    return 0


if __name__ == "__main__":
    sys.exit(main())
