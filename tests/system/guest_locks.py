"""What a guest and its server need for Linux's lockd and rpc.statd."""

import contextlib

from tests.support.guest import HOST, MAKE_TAP, require
from tests.support.nfs_host import machine_apart

PROGRAMS = ("rpcbind", "rpc.statd", "sm-notify", "mount.nfs", "flock", "perl", "/etc/netconfig")
LOCKD = 4045
STATD = 4046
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
SERVER = ("--listen", HOST, "--portmapper", "serve")


@contextlib.contextmanager
def server_machine(folder, **options):
    require(*PROGRAMS)
    with machine_apart(folder, **options) as made:
        made.run("sh", "-ec", MAKE_TAP).check_returncode()
        yield made
