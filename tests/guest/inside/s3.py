"""Serves the stand-in for S3 with TLS. The working directory has its certificate and its objects."""

import signal
import ssl
from pathlib import Path

from bucket import Bucket, Directory


class BucketWithTls(Bucket):
    def server_bind(self) -> None:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain("certs/s3.crt", "certs/s3.key")
        self.socket = context.wrap_socket(self.socket, server_side=True, do_handshake_on_connect=False)
        self.socket.bind(("10.0.0.1", 443))


if __name__ == "__main__":
    with BucketWithTls(Directory(Path("objects")), seed=0):
        signal.pause()
