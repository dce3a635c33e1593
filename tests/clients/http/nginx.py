"""nginx in front of members, with its defaults or with the file in deploy/."""

import contextlib
import socket
import subprocess

from guide import CHECKOUT, wait_for
from members import free_port, free_ports


@contextlib.contextmanager
def proxies(directory, urls, rules=""):
    """Yields one URL for each of `urls`. Each also serves an empty page at /page."""
    ports = free_ports(len(urls))
    page = "location = /page { default_type text/html; return 200 '<!doctype html>'; }"
    servers = " ".join(
        f"server {{ listen 127.0.0.1:{port}; {page} location / {{ proxy_pass {url}/; {rules} }} }}"
        for port, url in zip(ports, urls, strict=True)
    )
    with running(directory, servers, ports):
        yield [f"http://127.0.0.1:{port}" for port in ports]


@contextlib.contextmanager
def bare_balancer(directory, addresses):
    """Yields one URL for all members. nginx has no setting but `proxy_pass`."""
    port = free_port()
    upstream = " ".join(f"server {address};" for address in addresses)
    server = f"listen 127.0.0.1:{port}; location / {{ proxy_pass http://members; }}"
    with running(directory, f"upstream members {{ {upstream} }} server {{ {server} }}", [port]):
        yield f"http://127.0.0.1:{port}"


@contextlib.contextmanager
def shipped_balancer(directory, certs):
    """Yields the URL of deploy/nginx.conf, in which only the folder of the certificates is replaced."""
    servers = (CHECKOUT / "deploy/nginx.conf").read_text().replace("/etc/nginx/kvorum", str(certs))
    with running(directory, servers, [443]):
        yield "https://127.0.0.1"


@contextlib.contextmanager
def running(directory, servers, ports):
    paths = " ".join(f"{kind}_temp_path {directory};" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    (directory / "nginx.conf").write_text(
        f"""user root; daemon off; master_process off; pid {directory}/nginx.pid; error_log stderr crit; events {{}}
        http {{ access_log off; {paths} {servers} }}"""
    )
    with subprocess.Popen(["nginx", "-e", "stderr", "-c", directory / "nginx.conf"]) as process:
        try:
            wait_for("nginx listens", lambda: all(map(is_listening, ports)))
            yield
        finally:
            process.kill()


def is_listening(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0
