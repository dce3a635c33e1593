"""nginx in front of the console, as people put it there."""

import contextlib
import socket
import subprocess
import time

from page import PATIENCE

LOGIN = "web:web"
KEEP_HOST = "proxy_set_header Host $http_host;"


@contextlib.contextmanager
def proxy(directory, port, servers, *, rules="", certificate=None, has_login=False):
    """Sends each request below `/kv/` to a random one of `servers`. `certificate` is a path without its ending."""
    upstream = " ".join(f"server {server} max_fails=0;" for server in servers)
    paths = " ".join(f"{kind}_temp_path {directory};" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    listen = f"listen 127.0.0.1:{port};"
    if certificate:
        listen = f"{listen[:-1]} ssl; ssl_certificate {certificate}.crt; ssl_certificate_key {certificate}.key;"
    if has_login:
        (directory / "users").write_text(LOGIN.replace(":", ":{PLAIN}") + "\n")
        rules += f"auth_basic tools; auth_basic_user_file {directory}/users;"
    # As root, nginx would look for the group `nobody`, which Debian lacks. Otherwise it ignores `user`.
    (directory / "nginx.conf").write_text(
        f"""user root; daemon off; master_process off; pid {directory}/nginx.pid; error_log stderr crit; events {{}}
        http {{
          access_log off; client_max_body_size 4m; {paths}
          upstream members {{ random; {upstream} }}
          server {{
            {listen}
            location /kv/ {{ proxy_pass http://members/; {rules} }}
            location / {{ return 404; }}
          }}
        }}"""
    )
    with subprocess.Popen(["nginx", "-e", "stderr", "-c", directory / "nginx.conf"]) as process:
        try:
            deadline = time.monotonic() + PATIENCE
            while not is_listening(port):
                assert process.poll() is None and time.monotonic() < deadline, "nginx does not start"
                time.sleep(0.05)
            yield
        finally:
            process.terminate()
            process.wait(PATIENCE)


def is_listening(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0
