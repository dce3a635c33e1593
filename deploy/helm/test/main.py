"""Runs the tests of the chart. `run` starts this in namespaces of its own."""

import shutil
import sys
import tempfile
import time
import traceback
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import accidents
import lives
import rendering
import settings
import shared_settings
import syncs
import two_sites
import upgrades
from common import crashes, expect, run
from control_plane import Api
from kubeadm import kubeadm
from kubelet import Kubelet
from recoveries import recoveries
from release import Release

SCENARIOS: dict[str, Callable[[Release], None]] = {
    scenario.__name__.replace("_", "-"): scenario
    for scenario in (
        *lives.SCENARIOS,
        *accidents.SCENARIOS,
        *syncs.SCENARIOS,
        *shared_settings.SCENARIOS,
        *two_sites.SCENARIOS,
        recoveries,
        kubeadm,
    )
}
# Tests in which no pod runs.
CHECKS: dict[str, Callable[[Api], None]] = {
    "rendering": rendering.check,
    "settings": settings.check,
    "upgrades": upgrades.check,
}
# The tests of a round run side by side. Each has its own namespace, and none of these disturbs DNS.
GATE = [["short-life", "synced-life"], list(CHECKS)]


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
    is_in_gate = any(name in names for names in GATE)
    expect(is_in_gate or not release.long_pauses, f"writes paused for too long: {release.long_pauses}")


def passes(kubelet: Kubelet, name: str) -> bool:
    try:
        if name in CHECKS:
            CHECKS[name](kubelet.api)
        else:
            run_scenario(kubelet, name)
        expect(not crashes, "\n".join(crashes))
    except Exception:  # noqa: BLE001 - the test fails with it
        traceback.print_exc()
        return False
    return True


def main() -> int:
    known = [*SCENARIOS, *CHECKS]
    names = known if sys.argv[1:] == ["--full"] else sys.argv[1:]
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
    for together in [[name] for name in names] or GATE:
        print(f"--- {', '.join(together)} ({time.monotonic() - started:.0f} s)")
        with ThreadPoolExecutor(len(together)) as pool:
            results = list(pool.map(partial(passes, kubelet), together))
        failed += [name for name, has_passed in zip(together, results, strict=True) if not has_passed]
        crashes.clear()
    print(f"--- done ({time.monotonic() - started:.0f} s)")
    if failed:
        print(f"FAILED: {', '.join(failed)}; logs and volumes are in {home}", file=sys.stderr)
        return 1
    shutil.rmtree(home, ignore_errors=True)
    return 0


if __name__ == "__main__":
    sys.exit(main())
