"""nginx with its defaults in front of members."""

import contextlib
import socket
import subprocess

from guide import wait_for
from members import free_ports


@contextlib.contextmanager
def proxies(directory, urls, rules=""):
    """Yields one URL for each of `urls`. Each also serves an empty page at /page."""
    ports = free_ports(len(urls))
    page = "location = /page { default_type text/html; return 200 '<!doctype html>'; }"
    servers = " ".join(
        f"server {{ listen 127.0.0.1:{port}; {page} location / {{ proxy_pass {url}/; {rules} }} }}"
        for port, url in zip(ports, urls, strict=True)
    )
    paths = " ".join(f"{kind}_temp_path {directory};" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    (directory / "nginx.conf").write_text(
        f"""user root; daemon off; master_process off; pid {directory}/nginx.pid; error_log stderr crit; events {{}}
        http {{ access_log off; {paths} {servers} }}"""
    )
    with subprocess.Popen(["nginx", "-e", "stderr", "-c", directory / "nginx.conf"]) as process:
        try:
            wait_for("nginx listens", lambda: all(map(is_listening, ports)))
            yield [f"http://127.0.0.1:{port}" for port in ports]
        finally:
            process.kill()


def is_listening(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0
