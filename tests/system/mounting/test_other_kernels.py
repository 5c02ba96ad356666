"""A mount serves programs that fork, exec, map files and get signals, on kernels where inspecting them can deadlock.

The newest kernels take their locks in a safer order, so the tests also check which /proc files the mount reads.
"""

import hashlib
import re
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from qunfs.cluster.model import Genesis
from qunfs.host.proc_files import may_trace
from tests.support.guest import HOST, booted, require
from tests.support.nfs_host import NfsHost
from tests.support.programs import TIMEOUT_S, needs, needs_fuse, stopped
from tests.system.guest_python import PYTHON, interpreter, pack_qunfs

pytestmark = [pytest.mark.long, needs("gcc")]

WATCHED = Path(__file__).with_name("watched_qunfs.py")
PROGRAMS = ("fusermount3", "setpriv", "true")
USER = 1000
SMALL = 1 << 16
LARGE = (3 << 19) + (1 << 16)
SIZES = {"fork": SMALL, "mapped": SMALL, "handled": SMALL, "append": LARGE, "direct": LARGE}
"""The modes of awkward_caller.c that run together, and the bytes that each writes."""

FUNCTIONS = """
# Waits for a condition.  The event loop wakes several times a second, so one that does not is frozen.
await() {
    local still=0 last now pid=$(cat mount.pid)
    until eval "$1"; do
        now=$(grep ctxt /proc/$pid/status) && [ $still -lt 50 ] || {
            echo "the mount has frozen or ended before: $1"; cat /proc/$pid/stack mount.log; exit 1
        }
        [ "$now" = "$last" ] && still=$((still + 1)) || still=0
        last=$now
        sleep 0.3
    done
}
# Starts a caller in each mode, and waits until all have opened their files.
start() {
    local gate=$1 mode
    shift
    for mode; do
        (
            $as ./caller $mode m/$gate.$mode $gate & echo $! >$gate.$mode.pid
            wait $! 2>/dev/null && echo 0 >$gate.$mode.status || echo $? >$gate.$mode.status
        ) >>callers.log 2>&1 &
    done
    for mode; do await "[ -e $gate.$mode ] || [ -s $gate.$mode.status ]"; done
}
# Prints the exit status of each caller.
finish() {
    local each
    for each; do await "[ -s $each.status ]"; cat $each.status; done
}
"""


def prepare(folder: Path, **options) -> NfsHost:
    """Fill a folder with a cluster, a mount point and the calling program."""
    (folder / "m").mkdir(parents=True)
    subprocess.run(["gcc", "-pthread", "-o", folder / "caller", WATCHED.with_name("awkward_caller.c")], check=True)
    return NfsHost(folder, contents="replicated", **options)


def exercise(shell: Callable[[str], str], folder: Path, replica: int, python: str, as_user: str = "") -> set[str]:
    """Mount, run the callers and check their results.  Return the lines that watched_qunfs.py has recorded."""

    def run(script: str) -> list[str]:
        return shell(f"cd {folder}; as='{as_user}'\n{FUNCTIONS}\n{script}").splitlines()

    def check(gate: str, sizes: dict[str, int]) -> None:
        names = " ".join(f"{gate}.{mode}" for mode in sizes)
        assert run(f"finish {names}; cat callers.log") == ["0"] * len(sizes)
        contents = [(bytes(range(251)) * (size // 251 + 1))[:size] for size in sizes.values()]
        digests = [hashlib.md5(each, usedforsecurity=False).hexdigest() for each in contents]
        assert [line.split()[0] for line in run(f"$as env -C m md5sum {names}")] == digests

    run(f"""
        $as {python} {WATCHED} reads mount -f c m --wait {TIMEOUT_S} >mount.log 2>&1 &
        echo $! >mount.pid
        await 'grep -q " {folder}/m " /proc/mounts'
    """)
    run(f"start fast threads {' '.join(SIZES)}; touch fast")
    check("fast", {"threads": SMALL, **SIZES})

    run(f"start slow killed {' '.join(SIZES)}")
    with stopped(replica):
        # The sleeps let the mount look at the waiting requests several times.
        killed = run("touch slow; sleep 2; kill $(cat slow.killed.pid); finish slow.killed; sleep 1; ls slow.*.status")
    assert killed == ["143", "slow.killed.status"]
    check("slow", SIZES)
    assert "Traceback" not in (log := "\n".join(run("cat mount.log"))), log
    return set(run("cat reads"))


def check_reads(reads: set[str], *, traces: bool) -> None:
    in_loop = {line.split()[1] for line in reads if not line.startswith("worker ")}
    assert in_loop <= {"syscall", "stack", "io", "status", "comm", "fdinfo", "uid_map", "gid_map"}, reads
    assert "loop io" not in reads
    assert {"write io", "worker io", "worker status"} <= reads, "the callers did not make the mount inspect them"
    guarded = {line.split()[1] for line in reads} & {"syscall", "stack", "mem"}
    assert "syscall" in guarded if traces else not guarded, reads


@pytest.mark.parametrize("uid", [0, USER], ids=["root", "user"])
@pytest.mark.parametrize("kernel", ["6.1", "6.12"])
def test_in_a_guest_with_yama(kernel: str, uid: int, tmp_path: Path) -> None:
    require(*PROGRAMS, kernel=kernel)
    folder = tmp_path / "work"
    machine = prepare(folder, addresses=[(HOST, 9000)], genesis=Genesis(uid, uid, 0o755, 0))
    (machine.cluster.directory / "origin").unlink()  # The guest gets a copy, and would search for the original.
    pack_qunfs(folder / "packages")
    users = {"/etc/passwd": f"root:x:0:0::/root:/bin/sh\nuser:x:{USER}:{USER}::{folder}:/bin/sh\n"}
    with booted([*PROGRAMS, "env", *interpreter(), folder, WATCHED], files=users, kernel=kernel) as guest:
        assert guest.run("uname -r").startswith(f"{kernel}.")
        guest.run(f"""
            echo 1 >/proc/sys/kernel/yama/ptrace_scope
            chmod 666 /dev/fuse; chmod 4755 /usr/bin/fusermount3; chmod 644 {WATCHED}
            mkdir {folder}/m; chown -R {uid}:{uid} {folder}; dmesg -c
        """)
        machine.prefix = guest.prefix
        as_user = f"setpriv --reuid {uid} --regid {uid} --clear-groups env HOME={folder}"
        with machine.replica() as replica:
            reads = exercise(guest.run, folder, replica.process.pid, f"PYTHONPATH=packages {PYTHON} -S", as_user)
        log = guest.run("dmesg")
    assert not re.search("ptrace attach|blocked for more than|WARNING|BUG|Call Trace", log), log
    check_reads(reads, traces=uid == 0)


@pytest.mark.full
@needs_fuse
def test_on_this_kernel(tmp_path: Path) -> None:
    def shell(script: str) -> str:
        done = subprocess.run(["sh", "-ec", script], capture_output=True, text=True, timeout=TIMEOUT_S, check=False)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    with prepare(tmp_path).replica() as replica:
        try:
            reads = exercise(shell, tmp_path, replica.process.pid, sys.executable)
        finally:  # Callers that still wait at a gate or for the mount fail and exit.
            shell(f"cd {tmp_path}; kill -9 $(cat mount.pid) || true; fusermount3 -uz m || true; touch fast slow")
    check_reads(reads, traces=may_trace())
