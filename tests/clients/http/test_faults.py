"""The recipes run side by side while their member is killed, frozen or partitioned."""

import os
import signal
import time

import pytest
from followers import all_followers, catch_up
from guide import wait_for
from hosts import KvorumHosts
from outages import frozen, killed, partitioned
from store import History, records, request

TTL_S = 30
# Stops the printed worker between reading a job and writing its result, as a long garbage collection would.
PAUSING_WORKER = """
import os, signal, worker

def process(value):
    print("paused", flush=True)
    os.kill(os.getpid(), signal.SIGSTOP)
    return value

worker.process = process
worker.main()
"""


class Members(KvorumHosts):
    def command(self, n):
        return [*super().command(n), "--cors=*"]

    def urls(self, first):
        return [f"http://{self.client((first + n) % self.size)}" for n in range(self.size)]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Members(os.environ["KVORUM"], str(tmp_path_factory.mktemp("cluster"))) as cluster:
        yield cluster
    cluster.remove_network()


@pytest.fixture(scope="module")
def history():
    return History()


def run_job(url, name):
    job, result = f"shop/jobs/queue/{name}", f"shop/jobs/done/{name}"
    txn = {
        "if": [{"key": key, "exists": False} for key in (job, result)],
        "then": [{"put": {"key": job, "value": "x"}}],
    }
    request("POST", f"{url}/v1/txn", (200, 412), json=txn)
    record = wait_for(f"a worker finishes {job}", lambda: records(url, result).get(result))
    assert (record["value"], record["version"]) == ("1 characters", 1)


def revoke_locks(url):
    for record in (records(url, "shop/jobs/lock/") | records(url, "shop/leader/")).values():
        request("DELETE", f"{url}/v1/leases/{record['lease']}", (200, 404))


def wait_for_renewal(url, lease):
    remaining = []

    def has_risen():
        remaining.append(request("GET", f"{url}/v1/leases/{lease}").json()["remaining"])
        return remaining[-1] > min(remaining)

    wait_for("the service renews its lease", has_risen)


def wait_for_round(candidate):
    before = len(candidate.lines())
    wait_for("the candidate asks for the lock again", lambda: candidate.lines()[before:], candidate.warnings)


def rounds():
    """The short rounds hit the leader. The long ones outlast the TTLs, and also hit a follower."""
    for fault in (killed, frozen, partitioned):
        yield pytest.param(fault, True, 0, id=fault.__name__)
        yield pytest.param(fault, False, TTL_S + 5, id=f"{fault.__name__}-long", marks=pytest.mark.full)


@pytest.mark.parametrize(("fault", "hits_leader", "seconds"), list(rounds()))
def test_recipes_continue_at_another_member(request, cluster, history, programs, browser, fault, hits_leader, seconds):
    name = request.node.callspec.id
    victim = (cluster.settled_leader() + (0 if hits_leader else 1)) % cluster.size
    urls = cluster.urls(victim)
    healthy = urls[1]
    service = f"shop/services/{name}"

    revoke_locks(healthy)
    history.write(healthy)
    programs.python(urls, "register.py", name, "127.0.0.1:8080")
    worker = programs.python(urls, "worker.py")
    candidate = programs.python(urls, "elect.py", "127.0.0.1:8080")
    wait_for_round(candidate)
    with all_followers(programs, browser, urls) as followers:
        catch_up(followers, history)
        run_job(healthy, f"{name}-before")
        registered = wait_for("the service registers", lambda: records(healthy, service).get(service))

        def registration():
            record = records(healthy, service).get(service)
            assert record and record == registered, "the registration vanished, or was written again"
            return record

        history.write(healthy)
        with fault(cluster, victim):
            end = time.monotonic() + seconds
            history.write(healthy)
            registration()
            while time.monotonic() < end:
                history.write(healthy)
                time.sleep(1)

            catch_up(followers, history)
            assert [follower.name for follower in followers if not follower.warnings()] == []
            run_job(healthy, f"{name}-during")
            wait_for_renewal(healthy, registration()["lease"])
            wait_for_round(candidate)

        # The member may now apply requests that it received during the fault.
        cluster.settled_leader()
        history.write(urls[0])
        catch_up(followers, history)
        run_job(healthy, f"{name}-after")
        assert registration()["value"] == "127.0.0.1:8080"
        assert worker.poll() is None
        assert len(set(candidate.lines())) == 1, "the leader has lost its lock"


@pytest.mark.parametrize("loss", ["revoked", pytest.param("expired", marks=pytest.mark.full)])
def test_store_refuses_result_of_former_lock_holder(member, programs, loss):
    def start_holder():
        holder = programs.python([member], "-c", PAUSING_WORKER)
        holder.wait_for_line("paused")
        os.waitid(os.P_PID, holder.pid, os.WSTOPPED | os.WNOWAIT)
        return holder

    request("PUT", f"{member}/v1/keys/shop/jobs/queue/1", content="x")
    former = start_holder()
    if loss == "revoked":
        revoke_locks(member)
    # The next holder pauses too. So the job is still queued, and only the fencing token can refuse the result.
    current = start_holder()

    former.send_signal(signal.SIGCONT)
    former.wait_for_line("'shop/jobs/queue/1' refused")
    assert records(member, "shop/jobs/done/") == {}
    former.kill()

    current.send_signal(signal.SIGCONT)
    current.wait_for_line("'shop/jobs/queue/1' done")


@pytest.mark.full
def test_registration_expires_after_service_dies(member, programs):
    service = programs.python([member], "register.py", "web-1", "127.0.0.1:8080")
    wait_for("the service registers", lambda: records(member, "shop/services/"))
    service.kill()
    wait_for("the registration expires", lambda: not records(member, "shop/services/"))
