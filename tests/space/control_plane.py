"""Kubernetes beside a controller that rewrites one ConfigMap, and then beside one that creates them without end."""

import os
import time

from gateway import Json, call, encode
from kube_api import KubeApi
from store import FILL_PATIENCE_S, Application, Plan, Store, expect
from waiting import PATIENCE_S, until

COMPACTION_INTERVAL_S = 30
# The members find the garbage of a compaction in the background.
SURVEY_S = 10
# The controller manager exits if it cannot renew its lease for ten seconds.
REFUSED_S_MIN = 15
LEASE = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases/kube-controller-manager"
BUGGY = "/api/v1/namespaces/buggy/configmaps"


def large(name: str) -> Json:
    return {"metadata": {"name": name}, "binaryData": {"state": encode(os.urandom(500_000))}}


def compactions(store: Store) -> int:
    """The API server writes this key before each compaction."""
    found = call(store.client(0), "kv/range", {"key": encode("compact_rev_key")})
    return int(found["kvs"][0]["version"]) if "kvs" in found else 0


def run_until_refused(runaway: Application, plan: Plan) -> None:
    with runaway:
        until("the runaway is refused", lambda: runaway.was_refused, FILL_PATIENCE_S)
        time.sleep(max(plan.seconds / 2, REFUSED_S_MIN))
    is_named = any("/registry/configmaps/buggy/" in error for error in runaway.errors)
    expect(is_named, f"no error names the prefix: {runaway.errors.most_common(3)}")


def await_recovery(store: Store, api: KubeApi, name: str) -> None:
    goal = compactions(store) + 2
    until("the API server compacts twice", lambda: compactions(store) >= goal, 4 * COMPACTION_INTERVAL_S, pause_s=1)
    with Application(lambda number: api.call("POST", BUGGY, large(f"{name}-{number}")), pause_s=0.5) as writer:
        until("the prefix takes writes again", lambda: writer.successes, SURVEY_S)


def check(plan: Plan) -> str:
    # The API server keeps the objects in memory, and must fill the store between its compactions.
    soft_quota_bytes = plan.soft_quota_bytes // 32
    with Store(plan, soft_quota_bytes * 5 // 4) as store:
        store.set_soft_quota(soft_quota_bytes)
        servers = ",".join(f"http://{store.client(n)}" for n in range(store.size))
        flags = [f"--etcd-servers={servers}", f"--etcd-compaction-interval={COMPACTION_INTERVAL_S}s"]
        api = KubeApi(plan.program, plan.home / "api", flags)
        until("the API server is ready", api.is_ready, PATIENCE_S, pause_s=1)
        api.start_controller_manager("namespace,serviceaccount", holds_lease=True)
        until("the controller manager leads", lambda: api.try_call("GET", LEASE), PATIENCE_S, pause_s=1)
        acquired = api.call("GET", LEASE)["spec"]["acquireTime"]
        api.call("POST", "/api/v1/namespaces", {"metadata": {"name": "buggy"}})
        api.call("POST", BUGGY, large("state"))

        def write_quietly(number: int) -> None:
            api.call("POST", "/api/v1/namespaces/default/configmaps", {"metadata": {"name": f"quiet-{number}"}})

        with Application(write_quietly, pause_s=0.5) as quiet:
            run_until_refused(Application(lambda _: api.call("PUT", f"{BUGGY}/state", large("state"))), plan)
            await_recovery(store, api, "after-rewriter")
            run_until_refused(Application(lambda number: api.call("POST", BUGGY, large(f"new-{number}"))), plan)
            api.call("DELETE", BUGGY)
            await_recovery(store, api, "after-creator")
        quiet.expect_no_failure()

        lease = api.call("GET", LEASE)["spec"]
        expect(lease["acquireTime"] == acquired, "the controller manager has lost its lease")
        until("it still renews its lease", lambda: api.call("GET", LEASE)["spec"] != lease, PATIENCE_S, pause_s=1)
    return (
        f"the controller manager kept its lease, {quiet.successes} quiet writes passed, and the prefix recovered twice"
    )
