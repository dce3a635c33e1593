"""A copy equals the store at each revision that it reports, also when the store loses or replaces its history."""

import contextlib
import http.server
import os
import shutil
import subprocess
import threading

import gateway
import pytest
from followers import InBrowser, InPython, all_followers, catch_up
from guide import wait_for
from members import Kvorum
from recoverable import Recoverable
from relay import Cut, Link
from store import History
from waiting import eventually

KVORUM = os.environ["KVORUM"]


class Member(Kvorum):
    def command(self, n):
        return [*super().command(n), "--cors=*"]


class RecoverableMembers(Recoverable):
    def settings(self, n):
        return [*super().settings(n), "--cors=*"]


def kvorum(*arguments):
    subprocess.run([KVORUM, *arguments], check=True, timeout=120)


def test_copies_survive_compaction_and_restore_that_reuses_revisions(tmp_path, programs, browser):
    history = History()
    link = Link("127.0.0.1", 0)

    @contextlib.contextmanager
    def disconnected():
        link.cut(Cut.RESET)
        yield
        link.mend()
        catch_up(followers, history)

    with Member(KVORUM, str(tmp_path), size=1) as cluster:
        url = f"http://{cluster.client(0)}"
        linked = [f"http://{link.relay(lambda: cluster.client(0))}"]
        history.write(url)
        with all_followers(programs, browser, linked) as followers:
            plain = InBrowser(browser, "plain EventSource", linked, is_plain=True)
            followers.append(plain)
            catch_up(followers, history)

            with disconnected():
                history.write(url)
            assert plain.resets() == ["start"]

            with disconnected():
                history.write(url)
                compaction = {"revision": history.revision, "physical": True}
                eventually("the member compacts", lambda: gateway.call(url[7:], "kv/compaction", compaction, 60))
            assert plain.resets() == ["start", "compacted"]

            snapshot, saved_revision = str(tmp_path / "snapshot"), history.revision
            kvorum("snapshot", "save", snapshot, "--context=none", f"--endpoints={cluster.client(0)}", "--timeout=60s")
            history.write(url)
            catch_up(followers, history)

            with disconnected():
                lost_revision = history.revision
                cluster.kill(0)
                shutil.rmtree(cluster.data_dir(0))
                identity = [f"--name={cluster.member_name(0)}", f"--initial-cluster={cluster.initial_cluster()}"]
                kvorum("restore", snapshot, "--keep-revisions", f"--data-dir={cluster.data_dir(0)}", *identity)
                cluster.start(0)
                history.go_back(saved_revision)
                # The followers' last revision exists again, with other keys.
                history.write(url)
                assert history.revision == lost_revision
                history.write(url)
            assert plain.resets() == ["start", "compacted", "other-history"]


@pytest.mark.full
def test_copies_go_back_with_point_in_time_recovery(tmp_path, programs, browser):
    history = History()
    with RecoverableMembers(KVORUM, str(tmp_path)) as cluster:
        urls = [f"http://{cluster.client(n)}" for n in range(cluster.size)]
        cluster.wait_for_backup(0)
        history.write(urls[0])
        kept_revision = history.revision
        with all_followers(programs, browser, urls) as followers:
            history.write(urls[0])
            catch_up(followers, history)
            cluster.wait_for_backup(history.revision)

            cluster.must(*cluster.recover_arguments(0), f"--at={kept_revision}")
            history.go_back(kept_revision)
            catch_up(followers, history)
            history.write(urls[0])
            catch_up(followers, history)


def test_python_ignores_incomplete_event(programs):
    """A proxy that speaks HTTP/1.0 can end a response anywhere, and the client sees no error."""
    start = 'event: reset\ndata: {}\nid: incomplete\n\nevent: ready\ndata: {"revision":1}\nid: one\n\n'
    change = 'event: change\ndata: {"revision":2,"changes":[{"type":"put","key":"a","value":"b"}]}\nid: two\n'
    responses = [start + change[:40], change, 'event: heartbeat\ndata: {"revision":1}\nid: one\n\n']
    last_ids = []

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            last_ids.append(self.headers["Last-Event-ID"])
            self.send_response(200)
            self.end_headers()
            self.wfile.write(responses.pop(0).encode() if responses else b"")

    with http.server.HTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        follower = InPython(programs, "Python", [f"http://127.0.0.1:{server.server_port}"])
        wait_for("the follower reports the heartbeat", lambda: len(follower.reports()) > 1)
        server.shutdown()
    assert follower.reports() == [(1, {}), (1, {})]
    assert last_ids[:3] == ["", "one", "one"]
