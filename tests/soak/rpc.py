"""A gRPC connection to one member, with mTLS and a login. Each failure is a `NotYet`."""

import functools
import importlib
import queue
import subprocess
import sys
from collections.abc import Generator, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from gateway import Json
from runner import ROOT
from waiting import NotYet

# The type checker does not have these packages.
grpc = importlib.import_module("grpc")
descriptor_pb2 = importlib.import_module("google.protobuf.descriptor_pb2")
descriptor_pool = importlib.import_module("google.protobuf.descriptor_pool")
message_factory = importlib.import_module("google.protobuf.message_factory")

Message = Any

TIMEOUT_S = 10.0
PASSWORD = "soak"
# The other users log in with the password, and get tokens.
CERTIFIED_USERS = ("root", "kubernetes")


def compile_protocol(directory: Path) -> None:
    protoc = [sys.executable, "-B", "-m", "grpc_tools.protoc", f"--proto_path={ROOT}/proto", "--include_imports"]
    subprocess.run([*protoc, f"--descriptor_set_out={directory}/protocol", "v3lockpb/lock.proto"], check=True)


def load_protocol(directory: Path) -> None:
    for file in descriptor_pb2.FileDescriptorSet.FromString((directory / "protocol").read_bytes()).file:
        descriptor_pool.Default().Add(file)


@functools.cache
def signature(method: str) -> Json:
    """What gRPC needs to call a method such as `KV.Put` with a dictionary of fields."""
    package = "v3lockpb" if method.startswith("Lock.") else "etcdserverpb"
    found = descriptor_pool.Default().FindMethodByName(f"{package}.{method}")
    request = message_factory.GetMessageClass(found.input_type)

    def serialize(fields: Json) -> bytes:
        return request(**fields).SerializeToString()

    return {
        "method": f"/{found.containing_service.full_name}/{found.name}",
        "request_serializer": serialize,
        "response_deserializer": message_factory.GetMessageClass(found.output_type).FromString,
    }


def below(prefix: str) -> Json:
    """The range of the keys with a prefix. All keys of the test are ASCII."""
    return {"key": prefix.encode() or b"\0", "range_end": prefix.encode() + b"\x7f"}


class Failed(NotYet):
    def __init__(self, code: str, details: str) -> None:
        super().__init__(f"{code}: {details}")
        self.code = code


@contextmanager
def translated_errors() -> Generator[None]:
    try:
        yield
    except grpc.RpcError as error:
        raise Failed(error.code().name, error.details()) from None


class Stream:
    """A call with messages in both directions. Iteration yields the responses."""

    def __init__(self, start: Any) -> None:
        self._requests = queue.SimpleQueue[Json | None]()
        self._call = start(iter(self._requests.get, None))

    def send(self, request: Json) -> None:
        self._requests.put(request)

    def half_close(self) -> None:
        self._requests.put(None)

    def close(self) -> None:
        self._call.cancel()
        self.half_close()

    def __iter__(self) -> Iterator[Message]:
        return self

    def __next__(self) -> Message:
        with translated_errors():
            if (response := next(self._call, None)) is None:
                raise NotYet("the member has ended the stream")
            return response


class Channel:
    def __init__(self, directory: Path, address: str, user: str) -> None:
        self._user = user
        self._metadata: list[tuple[str, str]] = []

        # During a renewal, key and certificate may not match. The first call then fails, and the client reconnects.
        name = user if user in CERTIFIED_USERS else "nobody"
        files = [(directory / "certs" / file).read_bytes() for file in ("ca.crt", f"{name}.key", f"{name}.crt")]
        # By default, all channels of a process share their connections.
        options = [("grpc.use_local_subchannel_pool", 1), ("grpc.max_receive_message_length", -1)]
        self._channel = grpc.secure_channel(address, grpc.ssl_channel_credentials(*files), options)

    def close(self) -> None:
        self._channel.close()

    def log_in(self, timeout_s: float = TIMEOUT_S) -> None:
        if self._user not in CERTIFIED_USERS:
            answer = self.call("Auth.Authenticate", {"name": self._user, "password": PASSWORD}, timeout_s)
            self._metadata = [("token", answer.token)]

    def call(self, method: str, request: Json, timeout_s: float = TIMEOUT_S) -> Message:
        with translated_errors():
            return self._channel.unary_unary(**signature(method))(request, timeout_s, self._metadata)

    def stream(self, method: str, timeout_s: float | None = None) -> Stream:
        start = self._channel.stream_stream(**signature(method))
        return Stream(functools.partial(start, timeout=timeout_s, metadata=self._metadata))
