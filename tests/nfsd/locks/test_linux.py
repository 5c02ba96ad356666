"""Linux's lockd and Debian's rpc.statd, mounted without nolock, contend with a second client."""

import signal
from dataclasses import replace

import pytest

from tests.nfsd.guest import HOST, booted, require
from tests.nfsd.locks.client import DENIED, GRACE, GRANTED, Client
from tests.nfsd.locks.machine import machine_apart
from tests.support.programs import eventually

PROGRAMS = ("rpcbind", "rpc.statd", "sm-notify", "mount.nfs", "flock", "perl", "/etc/netconfig")
SEEN_AS = "127.0.0.15"
"""Where the guest's calls come from, and where its daemons can be called."""
LOCKD, STATD = 4045, 4046
FILES = {
    "/etc/passwd": "root:x:0:0::/root:/bin/sh\n_rpc:x:100:100::/:/bin/false\n",
    "/etc/services": "sunrpc 111/tcp portmapper rpcbind\nsunrpc 111/udp portmapper rpcbind\n",
    "/etc/protocols": "tcp 6 TCP\nudp 17 UDP\n",
    "/bin/hold": """#!/usr/bin/perl
        # FILE OFFSET LENGTH: waits for a write lock (F_SETLKW), makes /tmp/FILE and stays
        my ($name, @span) = @ARGV;
        open(my $file, "+<", "/mnt/$name") or die $!;
        fcntl($file, 7, my $lock = pack("s s x4 q q x8", 1, 0, @span)) or die $!;
        open(my $sign, ">", "/tmp/$name");
        sleep;
    """,
}
DAEMONS = f"""
    mkdir -p /run/rpcbind /var/lib/nfs/sm /var/lib/nfs/sm.bak
    [ -e /var/run ] || ln -s /run /var/run
    echo {LOCKD} >/proc/sys/fs/nfs/nlm_tcpport
    rpcbind
    rpc.statd --port {STATD} --no-notify
"""
SERVER = ("--portmapper", "serve", "--grace", "3600", "--export", "/ localhost(rw,no_root_squash,insecure)")


def let_the_guest_be_seen(machine):
    for words in (f"address add {SEEN_AS} dev lo", f"route replace local 127.0.0.1 dev lo src {SEEN_AS} table 255"):
        machine.run("busybox", "ip", *words.split()).check_returncode()


@pytest.fixture
def machine(tmp_path):
    require(*PROGRAMS)
    with machine_apart(tmp_path) as made:
        let_the_guest_be_seen(made)
        yield made


def hold(guest, arguments: str) -> int:
    return int(guest.run(f"hold {arguments} >/dev/console 2>&1 & echo $!"))


def waiting_for(guest, arguments: str) -> int:
    pid = hold(guest, arguments)
    guest.run(f"until grep -Eq 'nlmclnt_(block|wait)' /proc/{pid}/wchan; do kill -0 {pid}; sleep 0.1; done")
    return pid


def test_contention_waiting_a_takeover_and_a_reboot(machine):
    ask, forwards = machine.ask, [f"tcp:{SEEN_AS}:{port}-:{port}" for port in (111, LOCKD, STATD)]
    with (
        machine.nfs(*SERVER) as first,
        booted(PROGRAMS, files=FILES, prefix=machine.prefix, forwards=forwards) as guest,
    ):
        first.mount_command()
        guest.run(DAEMONS)
        guest.run(f"mkdir -p /mnt; mount.nfs {HOST}:/ /mnt -o vers=3,tcp")
        ann = Client(2049, ask(Client(2049).create, b"file"), address="127.0.0.1")  # the server answers for her statd

        assert ask(ann.lock, 0, 100, exclusive=False) == GRANTED
        guest.run("flock --nonblock --shared 9 9<>/mnt/file")
        assert guest.attempt("flock --nonblock -E 77 9 9<>/mnt/file").status == 77

        impatient = waiting_for(guest, "file 0 5")
        guest.run(f"kill {impatient}; while [ -e /proc/{impatient}/fd/0 ]; do sleep 0.1; done")
        waiting_for(guest, "file 10 20")
        assert ask(ann.unlock) == GRANTED
        eventually(lambda: ask(ann.test, 0, 10) == GRANTED)
        # Had the callback failed, the bytes would be free until Linux asks again.
        eventually(lambda: ask(ann.lock) != DENIED or guest.attempt("test -e /tmp/file").status == 0)
        assert ask(ann.test) == (True, 10, 20)
        assert "cannot be told" not in first.log()

        assert ask(ann.lock, 50, 1) == GRANTED
        assert machine.qunfs("fsck").returncode == 0
        with machine.nfs(*SERVER, "--standby") as second:
            second.says("standing by")
            first.end(signal.SIGKILL)
            second.says(f"{SEEN_AS} reclaims its locks")
            assert ask(replace(ann, svid=2).lock, 70, 1) == GRACE
            assert ask(ann.lock, 50, 1, reclaim=True) == GRANTED
            assert ask(ann.lock, 29, 1, reclaim=True) == DENIED

            guest.run("sm-notify -f")  # as at boot
            second.says(f"{SEEN_AS} has rebooted")
            assert ask(ann.lock, 29, 1, reclaim=True) == GRANTED
