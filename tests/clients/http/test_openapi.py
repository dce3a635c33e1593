"""Tools that know nothing but the served OpenAPI file."""

import os
import subprocess
from pathlib import Path

import pytest
from store import request

pytestmark = pytest.mark.full

GENERATED_SESSION = """
import io, sys
from generated import AuthenticatedClient, Client
from generated.api.keys import commit_transaction, get_key, put_key
from generated.api.leases import grant_lease
from generated.api.locks import release_lock, take_lock
from generated.api.login import log_in
from generated.models import Committed, Condition, FailureCode, Lock, Login, Operation, Put, Transaction, Written
from generated.types import File

url = sys.argv[1]
assert get_key.sync("app/color", client=Client(url)).code == FailureCode.UNAUTHENTICATED
token = log_in.sync(client=Client(url), body=Login(user="root", password="secret")).token
client = AuthenticatedClient(url, token=token)

def put(value, **condition):
    return put_key.sync("app/color", client=client, body=File(io.BytesIO(value)), **condition)

assert isinstance(put(b"red", if_none_match="*"), Written)
read = get_key.sync_detailed("app/color", client=client)
assert read.parsed.payload.read() == b"red"
assert isinstance(put(b"green", if_match=read.headers["ETag"]), Written)
assert put(b"blue", if_match=read.headers["ETag"]).code == FailureCode.CONDITION_FAILED
assert get_key.sync("app/color", client=client).payload.read() == b"green"

first, second = (grant_lease.sync(client=client, ttl="10m").id for _ in range(2))
lock = take_lock.sync("app/lock", client=client, lease=first)
assert isinstance(lock, Lock)
assert take_lock.sync("app/lock", client=client, lease=second).code == FailureCode.LOCK_HELD
fenced = Transaction(
    if_=[Condition(key=lock.key, create_revision=lock.token)], then=[Operation(put=Put(key="app/a", value="b"))]
)
assert isinstance(commit_transaction.sync(client=client, body=fenced), Committed)
release_lock.sync("app/lock", client=client, lease=first)
assert take_lock.sync("app/lock", client=client, lease=second, wait="10s").token > lock.token
assert commit_transaction.sync(client=client, body=fenced).code == FailureCode.CONDITION_FAILED
"""

SCHEMATHESIS_HOOKS = """
import itertools, re, schemathesis

calls = itertools.count()

def stop_stream(response, **_):
    if response.headers.get("Content-Type", "").startswith("text/event-stream"):
        text = b""
        for piece in response.iter_content(None):
            text += piece
            if text.endswith(b"\\n\\n") and re.search(b"^event: (ready|heartbeat|end)$", text, re.MULTILINE):
                break
        response.close()
        response._content = text

@schemathesis.hook
def before_call(context, case, kwargs):
    # A stream never ends, and a request for a lock could wait for days.
    kwargs["hooks"] = {"response": stop_stream}
    if isinstance(case.query, dict) and re.fullmatch("[0-9]{1,9}(ms|s|m|h|d)?", str(case.query.get("wait"))):
        case.query["wait"] = "10ms"
    # Random text is hardly ever an ETag, so few requests would get as far as the store.
    if case.headers and next(calls) % 2:
        for name in ("If-Match", "If-None-Match"):
            case.headers.pop(name, None)
"""
CHECKS = [
    "not_a_server_error",
    "status_code_conformance",
    "content_type_conformance",
    "response_headers_conformance",
    "response_schema_conformance",
]


def run(tool, directory, program, *arguments, **variables):
    """Runs a program of the virtual environment that the variable `tool` names."""
    programs = Path(os.environ[tool]) / "bin"
    environment = os.environ | {"PATH": f"{programs}:{os.environ['PATH']}", **variables}
    subprocess.run([programs / program, *arguments], cwd=directory, env=environment, check=True, timeout=900)


def test_generated_client_logs_in_swaps_value_and_takes_lock(tmp_path, member):
    (tmp_path / "openapi.json").write_bytes(request("GET", f"{member}/openapi.json").content)
    generate = ["generate", "--path=openapi.json", "--meta=none", "--output-path=generated", "--fail-on-warning"]
    run("OPENAPI_CLIENT", tmp_path, "openapi-python-client", *generate)

    (tmp_path / "password").write_text("secret\n")
    (tmp_path / "users.toml").write_text('[users.root]\npassword-file = "password"\n')
    apply = ["auth", "apply", "users.toml", "--context=none", f"--endpoints={member}", "--timeout=60s"]
    subprocess.run([os.environ["KVORUM"], *apply], cwd=tmp_path, check=True, timeout=120)
    run("OPENAPI_CLIENT", tmp_path, "python", "-c", GENERATED_SESSION, member)


def test_schemathesis_finds_no_server_error_and_no_response_outside_schema(tmp_path, member):
    (tmp_path / "hooks.py").write_text(SCHEMATHESIS_HOOKS)
    options = [
        "--include-path-regex=^/v1/",
        f"--checks={','.join(CHECKS)}",
        "--max-examples=50",
        "--request-timeout=60",
        "--suppress-health-check=all",
        "--generation-database=none",
        "--no-color",
    ]
    run("SCHEMATHESIS", tmp_path, "schemathesis", "run", f"{member}/openapi.json", *options, SCHEMATHESIS_HOOKS="hooks")
