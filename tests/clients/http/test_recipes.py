"""The recipes with refusals, lost responses, and keys and values of any bytes."""

import base64
import json
import os

import pytest
from counting import ROUNDS, count_under_kills
from guide import wait_for
from members import Kvorum
from nginx import bare_balancer
from store import records, request

# The member applies each write, and the first response to it is lost.
LOSING_COUNTER = """
import httpx, count, kv

send, seen = kv.http.request, set()

def lose_first_response(method, url, **options):
    response = send(method, url, **options)
    if method == "PUT" and options["content"] not in seen:
        seen.add(options["content"])
        raise httpx.ReadError("lost")
    return response

kv.http.request = lose_first_response
print(count.increment("n"), count.increment("n"))
"""


@pytest.mark.parametrize(
    ("arguments", "code"),
    [("'PUT', '/v1/keys/a', content='x' * 1_600_000", "too-large"), ("'GET', '/v1/keys?limit=0'", "invalid")],
)
def test_refusal_is_not_repeated(member, programs, arguments, code):
    program = programs.python([member], "-c", f"import kv; kv.call({arguments})")
    program.wait_for_failure(f'"code":"{code}"')
    assert "trying the next member" not in program.warnings()


def test_lost_response_counts_once(member, programs):
    counter = programs.python([member], "-c", LOSING_COUNTER)
    assert counter.wait(60) == 0, counter.warnings()
    assert counter.printed() == ["1 2"]
    assert records(member, "n")["n"]["version"] == 2


def test_recipes_survive_any_key_and_value(member, programs):
    longest = "x" * (4096 - len("shop/jobs/queue/"))
    for key, value in [("%ff", b"\xff\0"), ("empty", b""), (longest, b"\0" * 1_500_000)]:
        request("PUT", f"{member}/v1/keys/shop/jobs/queue/{key}", content=value)
    request("PUT", f"{member}/v1/keys/shop/flags/%fe", content=b"\xff")
    request("PUT", f"{member}/v1/keys/shop/leader/1", content=b"\xff")
    request("PUT", f"{member}/v1/keys/shop/orders", content=b"\xff")
    flags = programs.python([member], "flags.py")
    worker = programs.python([member], "worker.py")

    def wait_for_copy(copy):
        wait_for("the copy is current", lambda: any(line.endswith(json.dumps(copy)) for line in flags.lines()))

    wait_for_copy({"shop/flags/\udcfe": "\udcff"})
    request("PUT", f"{member}/v1/keys/shop/flags/%fd", content=b"\xfc")
    request("DELETE", f"{member}/v1/keys/shop/flags/%fe")
    wait_for_copy({"shop/flags/\udcfd": "\udcfc"})

    worker.wait_for_line(r"'shop/jobs/queue/\udcff' done")
    results = request("GET", f"{member}/v1/keys?prefix=shop/jobs/done/").json()["keys"]
    assert [result["value"] for result in results] == [f"{count} characters" for count in (0, 1_500_000, 2)]
    assert base64.b64decode(results[-1]["key_b64"]) == b"shop/jobs/done/\xff"

    programs.python([member], "elect.py", "here").wait_for_line(r"following '\udcff'")
    programs.python([member], "count.py", "1").wait_for_failure("ValueError")
    assert request("GET", f"{member}/v1/keys/shop/orders").content == b"\xff"


def test_registration_returns_after_its_key_or_lease_is_gone(member, programs):
    key = "shop/services/web-1"
    programs.python([member], "register.py", "web-1", "127.0.0.1:8080")

    def registration():
        return wait_for("the service registers", lambda: records(member, key).get(key))

    lease = registration()["lease"]
    request("DELETE", f"{member}/v1/keys/{key}")
    assert registration()["lease"] == lease
    request("DELETE", f"{member}/v1/leases/{lease}")
    assert registration()["lease"] != lease


@pytest.mark.parametrize(("total", "kills"), ROUNDS)
def test_count_is_exact_behind_bare_proxy_pass(tmp_path, programs, total, kills):
    with Kvorum(os.environ["KVORUM"], str(tmp_path)) as cluster:
        addresses = cluster.endpoints().split(",")

        def leader():
            cluster.wait_until_serving()
            return addresses.index(cluster.leader())

        with bare_balancer(tmp_path, addresses) as url:
            count_under_kills(programs, url, cluster, leader, total, kills)
            assert request("GET", f"{url}/v1/keys/shop/orders").text == str(total)
