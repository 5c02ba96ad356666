"""A cluster goes from one release to the next while programs work on it.  With ``-s`` the longest waits are printed."""

import fcntl
import json
import os
import re
import time
from contextlib import ExitStack
from functools import partial

import pytest

from qunfs.protocol.replica.read_leases import QUIET_S
from tests.compat.rolling import load
from tests.compat.rolling.releases import THIS
from tests.support.programs import eventually, needs_fuse, qunfs

pytestmark = [pytest.mark.long, needs_fuse]

MOUNTS = {"new": (True, "rw"), "new-back": (True, "writeback"), "old": (False, "rw"), "old-back": (False, "writeback")}
"""Each mount is of the new release or of the old one, and has an option.  Its client has the same name."""
paced = partial(load.Worker, rest=5)


@pytest.mark.full
def test_from_the_previous_release_to_this_one(previous, successor, tmp_path):
    """Until this checkout has a new protocol, a copy with the next number stands in, so that there is one to finish."""
    roll(previous, THIS if THIS.protocol > previous.protocol else successor, tmp_path, resizes=True, contends=True)


def test_from_this_release_to_one_with_the_next_protocol(successor, tmp_path):
    roll(THIS, successor, tmp_path, marks_links=True)


def roll(old, new, top, *, resizes=False, marks_links=False, contends=False):
    """Upgrade a working cluster.

    ``marks_links`` says that the new protocol shows in the access time of symbolic links.  With ``contends``, all
    mounts also share one directory and one lock throughout.
    """
    c = top / "c"
    is_raised = new.protocol > old.protocol
    old.said("init", c, "-b", 1, "--contents", "replicated", "--clients", ",".join(["admin", "nfs", *MOUNTS]))

    def mount(release, name):
        release.said("mount", c, top / name, "--client", name, "-o", MOUNTS[name][1])

    def change_quiet_file():
        load.change_while_read("quiet/file", top / "old", [top / "new", top / "new-back"])

    def meet_leases():
        before = load.lease_counts(c)

        def have_grown():
            time.sleep(QUIET_S)
            change_quiet_file()
            return all(now > then for now, then in zip(load.lease_counts(c), before, strict=True))

        eventually(have_grown)

    def after(step):
        load.all_go_on(workers.values())
        change_quiet_file()
        print(f"{step}:", *(f"{name} {worker.longest_s:.1f} s" for name, worker in workers.items()), sep="  ")
        for worker in workers.values():
            worker.longest_s = 0.0

    def end(name):
        assert workers[name].end() is None
        rounds[name] = workers.pop(name).rounds

    def contend(name, worker):
        if contends:
            workers[worker] = load.Worker(load.contending_in(top / name / "shared", worker))

    def releases():
        return [one["release"] for one in json.loads(new.said("upgrade", c, "--json"))["servers"]]

    def link_time(name, link):
        (top / name / link).symlink_to("somewhere")
        return (top / name / link).lstat().st_atime_ns

    workers, rounds, nfs = {}, {}, load.NfsServer(c, "nfs")
    with ExitStack() as undo:
        undo.callback(qunfs, "down", c, **new.how)
        old.said("up", c)
        for name, (is_new, _) in MOUNTS.items():
            (top / name).mkdir()
            undo.callback(qunfs, "umount", "-z", top / name, **new.how)
            mount(new if is_new else old, name)
        undo.callback(nfs.stop)
        nfs.start(old)
        held = undo.enter_context((top / "new/held").open("wb", buffering=0))
        fcntl.flock(held, fcntl.LOCK_EX)
        undo.callback(lambda: [worker.end() for worker in workers.values()])
        workers |= {name: paced(load.files_in(top / name / f"of-{name}")) for name in MOUNTS}
        workers |= {
            "nfs": load.Worker(load.evenly(nfs.files_in("of-nfs"))),  # It never rests, so that each step meets a call.
            "lock": paced(load.kept_out_of(top / "new-back/held")),
        }
        (top / "old/shared").mkdir()
        (top / "old/shared/counter").write_bytes(b"0")
        for name in MOUNTS:
            contend(name, f"shared-{name}")
        (top / "old/quiet").mkdir()
        (top / "old/quiet/file").touch()
        (top / "old/precious").write_bytes(load.bytes_of(5))
        old.said("snapshot", "take", c, "--label", "before")
        after("all old")

        new.said("upgrade", c, "--restart", "--server", 0, "--server", 1, "--server", 2)
        assert releases() == [new.name] * 3 + [old.name] * 3
        assert ("an upgrade is unfinished" in old.said("status", c)) == is_raised
        after("three new")
        old.said("upgrade", c, "--restart", "--server", 1)
        assert releases()[:3] == [new.name, old.name, new.name]
        after("one back")
        new.said("rebuild", c, "--server", 2, "--from-nothing")
        old.said("rebuild", c, "--server", 4, "--from-nothing")
        new.said("snapshot", "take", c, "--label", "mixed")
        after("rebuilt")
        if is_raised:
            refusal = new.said("upgrade", c, "--yes", "--finish", code=1)
            assert re.findall(r"server (\d) runs", refusal) == ["1", "3", "4", "5"]

        new.said("upgrade", c, "--restart")
        assert releases() == [new.name] * 6
        after("all new")
        old.said("snapshot", "restore", c, "mixed", "/precious", "--to", "/by-old")
        if is_raised:
            refusal = new.said("upgrade", c, "--yes", "--finish", code=1)
            assert {"nfs", "old", "old-back"} <= set(re.findall(r"client (\S+) runs", refusal))
            assert new.protocol not in [link_time(name, f"early-{name}") for name in MOUNTS]
        for name in ("old", "old-back"):
            for worker in workers.keys() & {name, f"shared-{name}"}:
                end(worker)
            old.said("umount", top / name)
            mount(new, name)
            contend(name, f"shared-{name}-again")
        nfs.start(new)
        after("new clients")

        assert any(load.lease_counts(c))
        new.said("upgrade", c, "--yes", "--finish")
        after("finished")
        meet_leases()
        told = json.loads(new.said("upgrade", c, "--json"))
        assert (told["protocol"], told["unfinished"]) == (new.protocol, False)
        assert told["next_step"].startswith("none")
        if marks_links:
            assert {link_time(name, f"late-{name}") for name in MOUNTS} == {new.protocol}
        if is_raised:
            assert "this program is too old" in old.said("status", c, code=1)
        if resizes:
            new.said("resize", c, "-b", 0, "-t", 1)
            after("resized")
            meet_leases()
        held.write(b"still mine")
        os.fsync(held.fileno())
        for name in list(workers):
            end(name)
        held.close()

        for name in (*MOUNTS, "nfs"):
            load.check_files(top / "old" / f"of-{name}", rounds[name])
        load.check_contended(top / "old/shared", {name: rounds[name] for name in rounds if name.startswith("shared-")})
        new.said("snapshot", "restore", c, "before", "/precious", "--to", "/by-new")
        assert (top / "new/by-old").read_bytes() == (top / "new/by-new").read_bytes() == load.bytes_of(5)
        assert not [one for one in json.loads(new.said("status", c, "--json"))["suspects"] if one["proof"]]
        nfs.stop()
        for name in MOUNTS:
            new.said("umount", top / name)
        new.said("fsck", c)
        new.said("contents", "scrub", c)
        eventually(lambda: qunfs("status", c, "--check", **new.how).returncode == 0)
    logs = "".join(path.read_text() for path in (c / "log").iterdir())
    assert not re.findall(r".*(?:Traceback|malevolent|malformed|ERROR).*", logs)
