"""Takes one member of a cluster out of service for the duration of a `with` block."""

import contextlib
import signal
from collections.abc import Generator

from hosts import Hosts


@contextlib.contextmanager
def killed(cluster: Hosts, n: int) -> Generator[None]:
    cluster.kill(n)
    try:
        yield
    finally:
        cluster.start(n)


@contextlib.contextmanager
def frozen(cluster: Hosts, n: int) -> Generator[None]:
    cluster.processes[n].freeze()
    try:
        yield
    finally:
        cluster.processes[n].send_signal(signal.SIGCONT)


@contextlib.contextmanager
def partitioned(cluster: Hosts, n: int) -> Generator[None]:
    cluster.cut_off(n)
    try:
        yield
    finally:
        cluster.reconnect(n)
