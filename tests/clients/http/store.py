"""The tests' own requests, and the record of what the store has contained."""

import random

import httpx
from waiting import NotYet, eventually

PREFIX = "shop/flags/"
COUNTER = PREFIX + "counter"
# Some of these would forge an event, or split one, if the stream did not escape them.
TEXTS = ["on", "", "a b+c%2F?", "grüße 😀", "x\n\nevent: reset\ndata: {}\n\n", "\r\u2028\x85\x0b"]

# The members close idle connections, and the tests kill them.
http = httpx.Client(timeout=15, limits=httpx.Limits(max_keepalive_connections=0))


def request(method, url, expected=(200,), **options):
    """Retries while the member is unavailable, so the request must be safe to repeat."""

    def attempt():
        try:
            response = http.request(method, url, **options)
        except httpx.TransportError as error:
            raise NotYet(repr(error)) from None
        if response.status_code in (429, 503):
            raise NotYet(response.text)
        assert response.status_code in expected, f"{method} {url}: {response.status_code} {response.text}"
        return response

    return eventually(f"{method} {url} gets a response", attempt)


def records(url, prefix):
    page = request("GET", f"{url}/v1/keys", params={"prefix": prefix}).json()
    assert "next" not in page
    return {record["key"]: record for record in page["keys"]}


class History:
    """The only writer of PREFIX. It computes each state from its own writes, and not from a stream.

    A recovery begins a new timeline, which may use the same revisions for other states.
    """

    def __init__(self):
        self._timelines = [[(0, {})]]
        self._random = random.Random(0)
        self._writes = 0

    @property
    def revision(self):
        return self._timelines[-1][-1][0]

    @property
    def state(self):
        return self._timelines[-1][-1][1]

    def write(self, url, count=3):
        """Commits `count` transactions, each with several puts and deletions."""
        for _ in range(count):
            self._writes += 1
            first, second, deleted = (PREFIX + text for text in self._random.sample(TEXTS, 3))
            puts = {COUNTER: str(self._writes), first: self._random.choice(TEXTS), second: str(self._writes)}
            operations = [{"put": {"key": key, "value": value}} for key, value in puts.items()]
            # The condition lets only one of several attempts through.
            before = {"value": self.state[COUNTER]} if self.state else {"exists": False}
            txn = {"if": [{"key": COUNTER, **before}], "then": [*operations, {"delete": {"key": deleted}}]}
            request("POST", f"{url}/v1/txn", (200, 412), json=txn)

            state = {key: value for key, value in self.state.items() if key != deleted} | puts
            stored = records(url, PREFIX)
            assert {key: record["value"] for key, record in stored.items()} == state
            self._timelines[-1].append((stored[COUNTER]["mod_revision"], state))

    def go_back(self, revision):
        self._timelines.append([entry for entry in self._timelines[-1] if entry[0] <= revision])

    def check(self, name, reports):
        """Each report has the state of its revision, and none returns to an earlier revision or timeline."""
        place = (0, 0)
        for revision, copy in reports:
            states = [next(state for at, state in reversed(line) if at <= revision) for line in self._timelines]
            places = [(n, revision) for n, state in enumerate(states) if state == copy and (n, revision) >= place]
            assert places, f"after {place}, {name} reports {copy} at revision {revision}, but the store had {states}"
            place = places[0]
