"""``qunfs locks``, with a real replica and NFS server."""

import json
import re
from dataclasses import replace

import pytest
import trio

from tests.support.nfs_host import NfsHost
from tests.support.nlm_client import GRANTED, Client

pytestmark = pytest.mark.long


def test_a_lock_is_listed_and_broken(tmp_path):
    machine = NfsHost(tmp_path)
    export = "/ localhost(rw,no_root_squash,insecure)"
    with machine.replica(), machine.nfs("--listen", "127.0.0.1:0", "--export", export) as server:
        ann = Client(int(re.search(r"port=(\d+)", server.mount_command())[1]), name=b"ann\x1b[2J", svid=4321)
        ann = replace(ann, file=trio.run(ann.create, b"orders.db"))
        assert trio.run(ann.lock, 10, 5) == GRANTED

        listed = machine.qunfs("locks")
        path, holder, _, lock = listed.stdout.splitlines()
        assert (path, lock.split()[:6]) == ("/orders.db", ["held", "fcntl", "write", "10-14", "4321", ann.address])
        assert f":{server.process.pid} nfs (client-1)" in holder
        assert "\x1b" not in listed.stdout

        refused = machine.qunfs("locks", "--break", "--yes")
        assert (refused.returncode, refused.stdout) == (1, "")
        assert "give --break the path of a locked file" in refused.stderr

        unasked = machine.qunfs("locks", "/orders.db", "--break", "--json")
        assert (unasked.returncode, unasked.stdout) == (1, "")

        (broken,) = json.loads(machine.qunfs("locks", "/orders.db", "--break", "--yes", "--json").stdout)["broken"]
        assert (broken["path"], broken["start"], broken["end"], broken["pid"]) == ("/orders.db", 10, 15, 4321)
        server.says(f"user 0 at {ann.address} has lost a lock")
        assert trio.run(replace(ann, address="127.0.21.3").test) == GRANTED
