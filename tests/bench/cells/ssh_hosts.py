"""Hosts with a real sshd each, in a private network.  All keys and settings of ssh are made here."""

import os
import shutil
import sys
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.support.private_network import private_site

CHECKOUT = Path(__file__).parents[3]
_SSHD = shutil.which("sshd", path="/usr/sbin:/usr/bin")
_SSH = shutil.which("ssh", path="/usr/bin")
# If qunfs offered its connection for sharing, the socket would stay among the temporary files.
_DESK = f"""
mkdir -p /run/sshd /run/ssh/bin /srv/tmp /srv/dev; cd /run/ssh
ssh-keygen -q -t ed25519 -N '' -f user
ssh-keygen -q -t ed25519 -N '' -f host
echo "h? $(cat host.pub)" >known_hosts
printf '%s\\n' 'IdentityFile /run/ssh/user' 'IdentitiesOnly yes' 'IdentityAgent none' 'UpdateHostKeys no' \\
    'ControlMaster auto' 'ControlPersist 600' 'ControlPath /srv/tmp/shared-%h' \\
    'UserKnownHostsFile /run/ssh/known_hosts' 'GlobalKnownHostsFile /dev/null' 'KexAlgorithms curve25519-sha256' >config
printf '%s\\n' 'HostKey /run/ssh/host' 'AuthorizedKeysFile /run/ssh/user.pub' 'StrictModes no' \\
    'PasswordAuthentication no' 'KbdInteractiveAuthentication no' 'PidFile /srv/sshd.pid' \\
    'SetEnv PATH=/srv/bin:{Path(sys.executable).parent}:/usr/bin:/bin QUNFS_PURE={os.environ.get("QUNFS_PURE", "")}' \\
    >sshd_config
printf '#!/bin/sh\\nexec {_SSH} -F /run/ssh/config "$@"\\n' >bin/ssh; chmod +x bin/ssh
mount -t tmpfs none /srv/dev; mknod -m 666 /srv/dev/fuse c 10 229; mount --bind /srv/dev/fuse /dev/fuse
"""
# The hosts' root has an empty home, so that no login script of this machine runs.
_HOST = f"""
mkdir /srv/tmp /srv/bin
printf '%s\\n' 'root:*:0:0::/srv:/bin/sh' 'sshd:*:99:99::/run/sshd:/bin/false' >/etc/passwd; : >/etc/shadow
{_SSHD} -f /run/ssh/sshd_config
"""
REAL_SSH = "export PATH=/run/ssh/bin:$PATH"
"""After this shell command, ``ssh`` is OpenSSH's, and not the private network's stand-in."""


@contextmanager
def ssh_hosts(count):
    """Yield a private network with the machine "desk", which can log in to "h1", "h2" and so on."""
    if not (_SSHD and _SSH):
        pytest.skip("needs OpenSSH's client and server")
    with private_site() as site:
        site.add("desk", "10.0.0.100")
        site.run("desk", _DESK)
        for number in range(1, count + 1):
            site.add(f"h{number}", f"10.0.0.{number}")
            site.run(f"h{number}", _HOST)
        yield site
