"""A plugin of pytest's for the tests inside etcd3: what is left out, and how long they may take."""

import sys

import etcd3.etcdrpc
import pytest
from hypothesis import HealthCheck, settings

# Tests that do not pass, with the reason. They are run, too: one that passes is a failure. Delete its row then.
LEFT_OUT = {
    "TestEtcd3::test_snapshot": "it runs `etcdctl snapshot status`, which etcdctl 3.7 no longer has",
}

# Each example of hypothesis starts etcdctl once or twice. The tests load a profile of their own, which takes what it
# does not set from the one that is loaded here. The examples of a test share its fixtures.
settings.register_profile("bounded", max_examples=20, suppress_health_check=[HealthCheck.function_scoped_fixture])
settings.load_profile("bounded")

# What they replace by a mock is found under this name in their own checkout only.
sys.modules["etcdrpc"] = etcd3.etcdrpc


def pytest_collection_modifyitems(items):
    for item in items:
        name = item.nodeid.partition("::")[2]
        if name in LEFT_OUT:
            item.add_marker(pytest.mark.xfail(strict=True, reason=LEFT_OUT[name]))
