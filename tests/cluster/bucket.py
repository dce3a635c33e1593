"""A stand-in for an S3 bucket that is slow, late or busy on demand. It checks no signatures."""

import bisect
import contextlib
import random
import re
import threading
import time
from collections.abc import Iterator
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qsl, unquote, urlsplit

from waiting import PATIENCE_S, until


@dataclass(frozen=True)
class Habits:
    delay_s_min: float = 0.0
    delay_s_max: float = 0.0
    # New objects are missing from listings for so long.
    listing_lag_s: float = 0.0
    refused_share: float = 0.0
    # A refused request takes effect all the same, so much later.
    late_effect_s: float | None = None
    # For this share of the requests, the connection ends in the middle of the response.
    truncated_share: float = 0.0


@dataclass(frozen=True)
class Answer:
    status: int
    body: bytes = b""


def refusal(status: int, code: str) -> Answer:
    return Answer(status, f"<Error><Code>{code}</Code><Message>{code}</Message></Error>".encode())


@dataclass(frozen=True)
class ListedObject:
    name: str
    size: int
    modified_at: float


class Directory:
    """Objects as files, so that a test can damage them as it damages a backup in a directory."""

    # Pages are small, so that the listings of a short test have several.
    page_objects = 20

    def __init__(self, root: Path) -> None:
        self._root = root

    def scan(self, prefix: str, after: str) -> Iterator[ListedObject]:
        for path in sorted((self._root / prefix.rpartition("/")[0]).rglob("*"), key=str):
            name = str(path.relative_to(self._root))
            if name > after and name.startswith(prefix) and path.is_file():
                yield ListedObject(name, path.stat().st_size, path.stat().st_mtime)

    def get(self, name: str) -> bytes | None:
        path = self._root / name
        return path.read_bytes() if path.is_file() else None

    def put(self, name: str, content: bytes) -> None:
        path = self._root / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(content)

    def delete(self, name: str) -> None:
        (self._root / name).unlink(missing_ok=True)


class ReadOnlyObjects:
    """Objects in memory. A benchmark has so many that it would otherwise measure the walks of a directory."""

    page_objects = 1000

    def __init__(self, contents: dict[str, bytes]) -> None:
        self._contents = contents
        self._names = sorted(contents)
        self._created_at = time.time()

    def scan(self, prefix: str, after: str) -> Iterator[ListedObject]:
        start = max(bisect.bisect_left(self._names, prefix), bisect.bisect_right(self._names, after))
        for index in range(start, len(self._names)):
            name = self._names[index]
            if not name.startswith(prefix):
                return
            yield ListedObject(name, len(self._contents[name]), self._created_at)

    def get(self, name: str) -> bytes | None:
        return self._contents.get(name)


class Bucket(ThreadingHTTPServer):
    request_queue_size = 128

    def __init__(self, objects: Directory | ReadOnlyObjects, seed: int) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.objects = objects
        self.habits = Habits()
        self.random = random.Random(seed)
        # Held while the files are read or changed.
        self.lock = threading.Lock()
        self.disturbed: set[Handler] = set()
        self.requests = 0
        self.failures = 0
        self._counting = threading.Lock()
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def calm(self) -> None:
        """Returns when no delayed request is left."""
        self.habits = Habits()
        until("the delayed requests end", lambda: not self.disturbed, PATIENCE_S)

    def count(self, fails: bool) -> None:
        with self._counting:
            self.requests += 1
            self.failures += fails

    def listing(self, query: dict[str, str]) -> Answer:
        prefix = query.get("prefix", "")
        after = query.get("continuation-token", query.get("start-after", ""))
        page_objects = self.objects.page_objects

        # The scan is sorted by name, so one row beyond the page shows that another page follows.
        rows: dict[str, str] = {}
        for found in self.objects.scan(prefix, after):
            if 0 <= time.time() - found.modified_at < self.habits.listing_lag_s:
                continue
            folder, slash, _ = found.name.removeprefix(prefix).partition("/")
            if not slash or "delimiter" not in query:
                modified = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(found.modified_at))
                facts = f"<Size>{found.size}</Size><LastModified>{modified}</LastModified>"
                rows[found.name] = f"<Contents><Key>{found.name}</Key>{facts}</Contents>"
            elif (common := f"{prefix}{folder}/") > after:
                rows[common] = f"<CommonPrefixes><Prefix>{common}</Prefix></CommonPrefixes>"
            if len(rows) > page_objects:
                break

        names = list(rows)[:page_objects]
        page = "".join(rows[name] for name in names)
        if len(rows) > page_objects:
            page += f"<NextContinuationToken>{names[-1]}</NextContinuationToken>"
        return Answer(200, f"<ListBucketResult>{page}</ListBucketResult>".encode())


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def log_message(self, format: str, *args: object) -> None:
        pass

    def handle(self) -> None:
        # Members are killed in the middle of requests.
        with contextlib.suppress(ConnectionError):
            super().handle()

    def serve(self) -> None:
        bucket = self.server
        assert isinstance(bucket, Bucket)
        length = int(self.headers.get("Content-Length", 0))
        body = self.rfile.read(length)
        if len(body) < length:
            raise ConnectionError

        bucket.disturbed.add(self)
        try:
            habits = bucket.habits
            time.sleep(bucket.random.uniform(habits.delay_s_min, habits.delay_s_max))
            draw = bucket.random.random()
            fails = draw < habits.refused_share + habits.truncated_share
            bucket.count(fails)
            if draw >= habits.refused_share:
                self.send(self.execute(bucket, body), is_truncated=fails)
                return

            self.send(refusal(503, "SlowDown"))
            if habits.late_effect_s is not None:
                time.sleep(habits.late_effect_s)
                self.execute(bucket, body)
        finally:
            bucket.disturbed.remove(self)

    do_GET = do_PUT = do_POST = do_DELETE = serve

    def execute(self, bucket: Bucket, body: bytes) -> Answer:
        url = urlsplit(self.path)
        query = dict(parse_qsl(url.query))
        name = unquote(url.path)[1:].partition("/")[2]
        objects = bucket.objects

        with bucket.lock:
            if self.command == "GET" and "list-type" in query:
                return bucket.listing(query)
            if self.command == "GET":
                content = objects.get(name)
                return refusal(404, "NoSuchKey") if content is None else Answer(200, content)
            if isinstance(objects, ReadOnlyObjects):
                return refusal(403, "AccessDenied")

            match self.command:
                case "PUT" if "If-None-Match" in self.headers and objects.get(name) is not None:
                    return refusal(412, "PreconditionFailed")
                case "PUT":
                    objects.put(name, body)
                    return Answer(200)
                case "DELETE":
                    objects.delete(name)
                    return Answer(204)
                case _:
                    names: list[str] = re.findall("<Key>(.*?)</Key>", body.decode())
                    for name in names:
                        objects.delete(name)
                    rows = "".join(f"<Deleted><Key>{name}</Key></Deleted>" for name in names)
                    return Answer(200, f"<DeleteResult>{rows}</DeleteResult>".encode())

    def send(self, answer: Answer, is_truncated: bool = False) -> None:
        self.send_response(answer.status)
        self.send_header("Content-Length", str(len(answer.body)))
        self.send_header("ETag", '"1"')
        self.send_header("Last-Modified", self.date_time_string())
        if answer.status == 503:
            # The repeated request must not wait behind a late effect.
            self.send_header("Connection", "close")
        self.end_headers()

        if is_truncated:
            self.wfile.write(answer.body[: len(answer.body) // 2])
            self.close_connection = True
        else:
            self.wfile.write(answer.body)
