"""Members with the addresses, the client port and the users of docs/guide/production.md, but without a backup."""

import re
from pathlib import Path

from hosts import KvorumHosts
from namespaces import run

PAGE = (Path(__file__).resolve().parents[2] / "docs/guide/production.md").read_text()
[USERS] = re.findall(r"^cat > users.toml <<END\n(.*?)^END$", PAGE, re.MULTILINE | re.DOTALL)
[TOKEN_COMMAND] = re.findall(r"^.*kvorum token create .*$", PAGE, re.MULTILINE)
PORT = 2379


class Production(KvorumHosts):
    """The certificates of the members and of the page's clients are in the folder `certs`."""

    def host(self, n: int) -> str:
        return f"10.0.0.{n + 1}"

    def prepare(self) -> None:
        super().prepare()
        run("ip address add 10.0.0.254/24 dev clients")
        self.client_ports = [PORT] * self.size
        for n in range(self.size):
            self.certify("member", self.member_name(n), "--host", self.host(n))
        for user in re.findall(r"^kvorum cert client (\w+)$", PAGE, re.MULTILINE):
            self.certify("client", user)

    def command(self, n: int) -> list[str]:
        certs, name = f"{self.directory}/certs", self.member_name(n)
        flags = f"""--bcrypt-cost 4 --client-cert-auth --trusted-ca-file {certs}/ca.crt
            --cert-file {certs}/{name}.crt --key-file {certs}/{name}.key"""
        command = [word for word in super().command(n) if word != "--allow-plaintext"]
        return [*command, "--allow-plaintext-peers", *flags.split()]

    def wait_until_ready(self) -> None:
        """The probes need a certificate, so the test waits with its first request instead."""

    def __exit__(self, *_: object) -> None:
        super().__exit__()
        self.remove_network()
