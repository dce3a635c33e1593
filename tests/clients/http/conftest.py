"""Fixtures of all tests. They need the network and the environment that `run` prepares."""

import contextlib
import os

import pytest
from followers import Browser
from guide import Programs
from members import Kvorum
from namespaces import prepare_namespaces


def pytest_configure(config):
    config.addinivalue_line("markers", "full: runs only with `run --full`")


@pytest.fixture(scope="session", autouse=True)
def network():
    assert os.getpid() == 1, "the tests change the network, so start them with tests/clients/http/run"
    prepare_namespaces()


@pytest.fixture(scope="session")
def browser():
    with contextlib.closing(Browser()) as browser:
        yield browser


@pytest.fixture
def programs(tmp_path):
    with contextlib.closing(Programs(tmp_path)) as programs:
        yield programs


@pytest.fixture
def member(tmp_path):
    """The URL of a new cluster with one member."""
    with Kvorum(os.environ["KVORUM"], str(tmp_path), size=1) as cluster:
        cluster.wait_until_serving()
        yield f"http://{cluster.client(0)}"
