"""The certificates and users that both sites share."""

import secrets
import ssl
import subprocess
from enum import StrEnum
from pathlib import Path

from sites import LINK_HOST, NETS


class Login(StrEnum):
    """How applications authenticate. All connections use mTLS in any case."""

    CERTIFICATE = "certificate"
    PASSWORD = "password"
    JWT = "jwt"


USERS = """
[users]
root = { password-file = "password" }
site = { password-file = "password", roles = ["kvorum:fence"] }
app = { password-file = "password", roles = ["app"] }

[roles]
"kvorum:fence" = { permissions = [] }
app = { permissions = [{ access = "readwrite", prefix = "" }] }
"""


class Credentials:
    def __init__(self, program: Path, directory: Path, login: Login) -> None:
        self.login = login
        self._directory = directory
        self.authority = directory / "ca.crt"

        # Clients reach a member through the balancer, through the link, or directly.
        hosts = ",".join(["127.0.0.1", LINK_HOST, *(f"{net}.1" for net in NETS.values())])
        clients = [["client", user] for user in ("root", "site", "app")]
        for subject in [["member", "member", "--host", hosts], *clients]:
            subprocess.run([program, "cert", *subject, "--dir", directory], check=True, capture_output=True)

        self.password = secrets.token_hex()
        (directory / "password").write_text(self.password)
        self.users = directory / "users.toml"
        self.users.write_text(USERS)
        self.key("jwt").write_text(secrets.token_hex())

    def certificate(self, name: str) -> Path:
        return self._directory / f"{name}.crt"

    def key(self, name: str) -> Path:
        return self._directory / f"{name}.key"

    def tls_context(self, user: str) -> ssl.SSLContext:
        context = ssl.create_default_context(cafile=self.authority)
        context.load_cert_chain(self.certificate(user), self.key(user))
        return context

    def tls_flags(self, user: str, prefix: str = "") -> list[str]:
        files = {"cacert": self.authority, "cert": self.certificate(user), "key": self.key(user)}
        return [f"--{prefix}{flag}={file}" for flag, file in files.items()]

    def login_flags(self, user: str, prefix: str = "") -> list[str]:
        password = [] if self.login is Login.CERTIFICATE else [f"--{prefix}user={user}:{self.password}"]
        return self.tls_flags(user, prefix) + password

    def member_flags(self) -> list[str]:
        files = {"trusted-ca": self.authority, "cert": self.certificate("member"), "key": self.key("member")}
        flags = [f"--{port}{flag}-file={file}" for port in ("", "peer-") for flag, file in files.items()]
        # At the default cost, logins can time out in a debug build on a busy machine.
        flags.append("--bcrypt-cost=4")
        if self.login is Login.CERTIFICATE:
            flags.append("--client-cert-auth")
        if self.login is Login.JWT:
            flags.append(f"--auth-token=jwt,priv-key={self.key('jwt')},sign-method=HS256")
        return flags
