"""The real API server of Kubernetes on loopback, with a member of kvorum as its store."""

import http.client
import json
import secrets
import ssl
import subprocess
from pathlib import Path
from typing import cast

from gateway import Json

PORT = 6443


class ApiError(Exception):
    def __init__(self, status: int, text: str) -> None:
        super().__init__(f"{status}: {text}")
        self.status = status


class KubeApi:
    """Starts the API server, and is its client. The caller needs a network and a PID namespace of its own."""

    def __init__(self, kvorum: Path, home: Path, store_flags: list[str] | None = None) -> None:
        """`store_flags` are the `--etcd-…` flags for the caller's own cluster. Without them, this starts a member."""
        self.home = home
        self.token = secrets.token_hex(16)
        home.mkdir()
        certify = [kvorum, "cert", "member", "api", "--host", "127.0.0.1", "--dir", home]
        subprocess.run(certify, check=True, stdout=subprocess.DEVNULL)
        self.tls = ssl.create_default_context(cafile=home / "ca.crt")
        (home / "tokens").write_text(f"{self.token},admin,admin,system:masters\n")
        self.kubeconfig = home / "kubeconfig"
        self._write_kubeconfig()
        if not store_flags:
            self._start(str(kvorum), "serve", f"--data-dir={home}/store", "--listen-client=127.0.0.1:2379")
        self._start(
            "kube-apiserver",
            *(store_flags or ["--etcd-servers=http://127.0.0.1:2379"]),
            "--bind-address=127.0.0.1",
            "--advertise-address=127.0.0.1",
            "--endpoint-reconciler-type=none",
            f"--secure-port={PORT}",
            f"--tls-cert-file={home}/api.crt",
            f"--tls-private-key-file={home}/api.key",
            f"--token-auth-file={home}/tokens",
            f"--service-account-key-file={home}/api.crt",
            f"--service-account-signing-key-file={home}/api.key",
            "--service-account-issuer=https://kubernetes.default.svc",
            "--service-cluster-ip-range=10.96.0.0/16",
            "--enable-priority-and-fairness=false",
        )

    def start_controller_manager(self, controllers: str, holds_lease: bool = False) -> subprocess.Popen[bytes]:
        """The API server must be ready."""
        return self._start(
            "kube-controller-manager",
            f"--kubeconfig={self.kubeconfig}",
            f"--controllers={controllers}",
            f"--leader-elect={holds_lease}",
            "--secure-port=0",
            "--kube-api-qps=200",
        )

    def _write_kubeconfig(self) -> None:
        cluster = {"server": f"https://127.0.0.1:{PORT}", "certificate-authority": str(self.home / "ca.crt")}
        config = {
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "test", "user": {"token": self.token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "current-context": "test",
        }
        self.kubeconfig.touch(0o600)
        self.kubeconfig.write_text(json.dumps(config))

    def is_ready(self) -> bool:
        try:
            with self.open("GET", "/readyz") as response:
                return response.status == 200
        except OSError:
            return False

    def _start(self, *command: str) -> subprocess.Popen[bytes]:
        with (self.home / f"{Path(command[0]).name}.log").open("w") as log:
            return subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, cwd=self.home)

    def open(self, method: str, path: str, body: Json | str | None = None) -> http.client.HTTPResponse:
        """A body that is a string is YAML."""
        kind = "application/yaml" if isinstance(body, str) else "application/json"
        if method == "PATCH":
            kind = "application/merge-patch+json"
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": kind, "Connection": "close"}
        connection = http.client.HTTPSConnection("127.0.0.1", PORT, context=self.tls)
        connection.request(method, path, json.dumps(body) if isinstance(body, dict) else body, headers)
        return connection.getresponse()

    def call(self, method: str, path: str, body: Json | str | None = None) -> Json:
        with self.open(method, path, body) as response:
            text = response.read().decode()
            if response.status >= 300:
                raise ApiError(response.status, f"{method} {path}: {text}")
        return cast(Json, json.loads(text))

    def try_call(self, method: str, path: str, body: Json | None = None) -> Json | None:
        """None if the object is gone, or is another one by now."""
        try:
            return self.call(method, path, body)
        except ApiError as error:
            if error.status in (404, 409) or "metadata.uid" in str(error):
                return None
            raise

    def items(self, path: str) -> list[Json]:
        return self.call("GET", path)["items"]
