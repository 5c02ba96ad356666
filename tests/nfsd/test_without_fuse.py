"""``qunfs nfs`` needs neither libfuse nor pyfuse3."""

import subprocess
import sys
from contextlib import ExitStack

import pytest
import trio

from tests.support.nfs_caller import Caller, ok
from tests.support.nfs_cluster import Server
from tests.support.nfs_tcp import TIMEOUT_S, Link
from tests.support.programs import done
from tests.support.rfc1813 import FILE_SYNC, GUARDED

pytestmark = pytest.mark.full


async def write_and_read(port):
    with trio.fail_after(TIMEOUT_S), trio.socket.socket() as sock:
        await sock.connect(("127.0.0.1", port))
        link = Link(sock, Caller(None))
        top = ok(await link.call("mnt", b"/")).handle
        file = ok(await link.call("create", top, b"f", (GUARDED, {"mode": 0o600}))).handle
        ok(await link.call("write", file, 0, 5, FILE_SYNC, b"bytes"))
        return ok(await link.call("read", file, 0, 99)).data


def test_a_file_is_written_and_read_where_pyfuse3_cannot_be_imported(tmp_path, monkeypatch):
    (tmp_path / "pyfuse3.py").write_text("raise ImportError('there is no libfuse')")
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=":")
    assert b"no libfuse" in subprocess.run([sys.executable, "-c", "import pyfuse3"], capture_output=True).stderr
    done("init", tmp_path / "c", "-b", "0")
    with ExitStack() as stack:
        stack.callback(done, "down", tmp_path / "c")
        done("up", tmp_path / "c", "--durability", "async")
        server = Server(
            tmp_path / "c", "client-1", tmp_path / "log", "--export", "/ 127.0.0.1(rw,insecure,no_root_squash)"
        )
        stack.callback(server.kill)
        assert trio.run(write_and_read, server.port()) == b"bytes"
        server.stop()
