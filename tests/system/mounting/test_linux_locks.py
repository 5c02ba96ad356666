"""Linux's lockd and Debian's rpc.statd, with default mount options, lock files on an export with default options."""

import base64
import contextlib
import hashlib
import signal
from dataclasses import replace

import pytest

from qunfs.nfsd.xdr import opaque, uints
from tests.support.guest import ADDRESS, HOST, booted
from tests.support.guest_tree import LARGE
from tests.support.nlm_client import GRANTED, MOUNT, NFS, Client
from tests.support.programs import QUNFS, eventually
from tests.system.guest_locks import DAEMONS, FILES, PROGRAMS, SERVER, server_machine

pytestmark = pytest.mark.long


FOR_GUEST = f"/ {ADDRESS}(rw)"
FOR_RIVAL = "/ localhost(rw,no_root_squash,insecure)"
EXPORTS = ("--export", FOR_GUEST, "--export", FOR_RIVAL)
GRACE = ("--grace", "15")
NM_LOCK = 22


@pytest.fixture
def machine(tmp_path):
    with server_machine(tmp_path) as made:
        yield made


@contextlib.contextmanager
def client_machine(machine, files=None):
    """Boot the guest.  ``/state.tar`` among the files is what rpc.statd has stored before a reboot."""
    with booted(PROGRAMS, files=FILES | (files or {}), prefix=machine.prefix) as guest:
        guest.run("mkdir -p /var/lib/nfs/sm /var/lib/nfs/sm.bak; [ ! -e /state.tar ] || tar xf /state.tar")
        guest.run(f"sm-notify; {DAEMONS} mount.nfs {HOST}:/ /mnt")
        yield guest


async def chmod(client, handle: bytes, mode: int) -> None:
    assert (await client.call(NFS, 2, opaque(handle) + uints(1, mode, 0, 0, 0, 0, 0, 0))).uint() == 0


def rival_at(machine, server) -> Client:
    """Let everybody write the root directory and ``file`` in it, and return a second client of that file."""

    async def prepare():
        rival = Client(2049, server=HOST)
        mounted = await rival.call(MOUNT, 1, opaque(b"/"))
        assert mounted.uint() == 0
        await chmod(rival, mounted.opaque(64), 0o777)
        return replace(rival, file=await rival.create(b"file"))

    server.mount_command()
    return machine.ask(prepare)


def hold(guest, arguments: str) -> int:
    return int(guest.run(f"hold {arguments} >/dev/console 2>&1 & echo $!"))


def waiting_for(guest, arguments: str) -> int:
    pid = hold(guest, arguments)
    guest.run(f"until grep -Eq 'nlmclnt_(block|wait)' /proc/{pid}/wchan; do kill -0 {pid}; sleep 0.1; done")
    return pid


def holding(guest, span: str) -> int:
    pid = hold(guest, f"file {span}")
    guest.run(f"until rm /tmp/file; do kill -0 {pid}; sleep 0.1; done")
    return pid


def kill(guest, pid: int) -> None:
    guest.run(f"kill {pid}; while [ -e /proc/{pid}/fd/0 ]; do sleep 0.1; done")


@pytest.mark.full
def test_a_lock_survives_a_server_restart_and_ends_with_a_client_reboot(machine):
    with machine.nfs(*SERVER, *EXPORTS) as first, contextlib.ExitStack() as stack:
        rival = rival_at(machine, first)
        with client_machine(machine, {"/large": LARGE}) as guest:
            guest.run("cd /mnt; mkdir d; cp /large new; mv new d/large; ln -s large d/link")
            holding(guest, "10 20")
            first.end(signal.SIGKILL)
            second = stack.enter_context(machine.nfs(*SERVER, *EXPORTS, *GRACE))
            second.says(f"{ADDRESS} reclaims its locks")
            second.says("the grace period is over")
            guest.run("echo kept | dd of=/mnt/file conv=notrunc,fsync")
            state = base64.b64decode(guest.run("tar c var/lib/nfs | base64"))
        assert machine.ask(rival.test) == (True, 10, 20)

        with client_machine(machine, {"/state.tar": state}) as guest:
            second.says(f"{ADDRESS} has rebooted")
            assert machine.ask(rival.test) == GRANTED
            seen = guest.run("cd /mnt; flock -n file sh -c 'echo again >>file'; cat file; ls d; sha256sum <d/link")
        assert seen.split() == ["kept", "again", "large", "link", hashlib.sha256(LARGE).hexdigest(), "-"]
        assert "lost a lock" not in first.log() + second.log()


def test_contention_waiting_and_a_takeover(machine):
    ask = machine.ask
    with machine.nfs(*SERVER, *EXPORTS) as first:
        rival = rival_at(machine, first)
        with client_machine(machine) as guest:
            assert ask(rival.nlm, NM_LOCK, rival.locking(0, 100, exclusive=False)).uint() == GRANTED
            guest.run("flock --nonblock --shared 9 9<>/mnt/file")
            assert guest.attempt("flock --nonblock -E 77 9 9<>/mnt/file").status == 77

            kill(guest, waiting_for(guest, "file 0 5"))
            holder = waiting_for(guest, "file 10 20")
            assert ask(rival.unlock) == GRANTED
            eventually(lambda: ask(rival.test, 0, 10) == GRANTED)
            # Had the callback failed, the bytes would be free until Linux asks again.
            eventually(lambda: ask(rival.test) == GRANTED or guest.attempt("test -e /tmp/file").status == 0)
            assert ask(rival.test) == (True, 10, 20)
            assert f"{ADDRESS} cannot be told" not in first.log()

            assert machine.qunfs("fsck").returncode == 0
            with machine.nfs(*SERVER, *EXPORTS, *GRACE, "--standby") as second:
                second.says("standing by")
                first.end(signal.SIGKILL)
                second.says("the grace period is over")
                assert ask(rival.test) == (True, 10, 20)
                kill(guest, holder)
                eventually(lambda: ask(rival.test) == GRANTED)


def test_flock_of_a_file_that_may_only_be_read(machine):
    with machine.nfs(*SERVER, *EXPORTS) as server:
        rival = rival_at(machine, server)
        machine.ask(chmod, rival, rival.file, 0o444)
        with client_machine(machine) as guest:
            assert "Permission denied" in guest.attempt("echo >>/mnt/file").output
            for kind in ("shared", "exclusive"):
                holder = int(guest.run(f"exec 9</mnt/file; flock --nonblock --{kind} 9; sleep 1d & echo $!"))
                assert machine.ask(rival.test) == (kind == "exclusive", 0, 0)
                kill(guest, holder)
                eventually(lambda: machine.ask(rival.test) == GRANTED)


def reload(server, exports, *lines: str) -> None:
    before = server.log().count("exports reloaded")
    exports.write_text("\n".join(lines))
    server.process.send_signal(signal.SIGHUP)
    eventually(lambda: server.log().count("exports reloaded") > before)


def test_a_reload_removes_a_lock_holder_and_lets_it_in_again(machine, tmp_path):
    exports = tmp_path / "exports"
    write = "echo data | dd of=/mnt/file conv=notrunc,fsync"
    exports.write_text(f"{FOR_RIVAL}\n{FOR_GUEST}")
    (tmp_path / "hosts").write_text(f"{ADDRESS} guest.test\n")
    machine.run("mount", "-n", "--bind", tmp_path / "hosts", "/etc/hosts").check_returncode()
    with machine.nfs(*SERVER, "--exports", exports) as server:
        rival = rival_at(machine, server)
        with client_machine(machine) as guest:
            holder = holding(guest, "10 20")
            reload(server, exports, FOR_RIVAL, "/ guest.test(rw,async,no_subtree_check)")
            guest.run(write)
            assert machine.ask(rival.test) == (True, 10, 20)

            reload(server, exports, FOR_RIVAL)
            assert "Permission denied" in guest.attempt("cat /mnt/file").output
            assert machine.ask(rival.test) == GRANTED

            reload(server, exports, FOR_RIVAL, FOR_GUEST)
            assert "Input/output error" in guest.attempt(write).output
            kill(guest, holder)
            eventually(lambda: guest.attempt(write).status == 0)


def test_a_snapshot_grants_shared_locks_and_stays_read_only_after_a_reload(tmp_path):
    exports = tmp_path / "exports"
    exports.write_text(FOR_RIVAL)
    with server_machine(tmp_path, contents="replicated") as machine:
        with machine.nfs(*SERVER, *EXPORTS) as live:
            rival_at(machine, live)
        machine.run(*QUNFS, "snapshot", "take", machine.cluster.directory).check_returncode()
        with machine.nfs(*SERVER, "--exports", exports, "--snapshot", "latest") as server:
            server.mount_command()
            reload(server, exports, FOR_GUEST)
            with client_machine(machine) as guest:
                guest.run("flock --shared 9 9</mnt/file")
                for refused in ("flock --exclusive 9 9</mnt/file", "mkdir /mnt/d"):
                    assert "Read-only file system" in guest.attempt(refused).output
