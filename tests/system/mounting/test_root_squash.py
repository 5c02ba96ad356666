"""Mounts and NFS servers that root starts for a client that may not act for root."""

import re
import shutil
from pathlib import Path

import pytest

from tests.support.clusters import temporary_replicas
from tests.support.commands import run_here
from tests.support.mount_namespace import own_machine
from tests.support.nfs_cluster import Server
from tests.support.programs import needs_fuse

pytestmark = [pytest.mark.long, needs_fuse]

GUIDE = (Path(__file__).parents[3] / "docs/guides/mounting.md").read_text()
ANN = "setpriv --reuid 1001 --regid 1001 --groups 0,27"
DENIED = "Permission denied"


@pytest.fixture(scope="module")
def installed():
    with temporary_replicas(0, "async") as system, own_machine(system.directory) as machine:
        system.directory.chmod(0o755)
        run_here("client", "add", system.cluster.directory, "desk")
        machine.run(re.search(r"sudo (ln .*)", GUIDE)[1])
        machine.run("mkdir -p mnt; mount -t qunfs cluster mnt -o client=client-1; chmod 1777 mnt; umount mnt")
        yield machine


@pytest.fixture
def machine(installed):
    yield installed
    installed.run("! mountpoint -q mnt || qunfs umount mnt")


def allow(machine, options):
    run_here("client", "set", machine.home / "cluster", "desk", *options.split(), "--yes")


@pytest.mark.parametrize("option", ["defaults", "writeback", "nocto"])
def test_root_mounts_by_the_guide_and_is_anonymous(machine, option):
    allow(machine, "--gids all " + re.search(r"qunfs client set /srv/c desk (.*)", GUIDE)[1])
    options = re.search(r"/srv/c +/home +qunfs +(\S+)", GUIDE)[1]
    machine.run(f"echo $PWD/cluster $PWD/mnt qunfs {options},{option} 0 0 > fstab; mount -a; df mnt")
    machine.run(f"{ANN} mkdir -m 1777 mnt/{option}")

    def run(script):
        return machine.run(f"cd mnt/{option}; {script}")

    assert run("echo r > roots; flock roots touch roots; sync roots; stat -c %u:%g roots") == "65534:65534\n"
    own = "echo a > open; umask 077; echo secret > closed; mkdir d; touch d/f; flock closed cat closed; ls d"
    assert run(f"{ANN} sh -ec '{own}'") == "secret\nf\n"
    for command in ("cat closed", "ls d", "cat d/f", "tee -a open </dev/null", "truncate -s0 open", "touch d/g"):
        assert DENIED in run(f"{ANN} cat closed d/f; ! {command}"), command
    run(f"{ANN} sh -ec 'mkdir -p d/sub/deeper; echo a > d/sub/f; echo a > d/sub/deeper/f'")
    for command in ("cat d/sub/f", "ls d/sub", "stat d/sub", "cat d/sub/deeper/f", "env -C d/sub true"):
        assert DENIED in run(f"{ANN} cat d/sub/f d/sub/deeper/f; ! {command}"), command
    assert run(f"{ANN} sh -ec 'cd d/sub; cat f; /bin/pwd'").endswith("/d/sub\n")
    for command in ("chmod 666 open", "chown 0 roots", "rm open", "mv roots open", "touch -hd 2001-01-01 open"):
        assert "not permitted" in run(f"! {command}"), command
    assert run("cat open; stat -c %u:%a open") == "a\n1001:644\n"

    # A capability must not make a refused user anonymous, who owns this file.
    capable = f"{ANN} --inh-caps +dac_override --ambient-caps +dac_override"
    assert DENIED in run(f"chmod 600 roots; ! {capable} cat roots")

    # The replicas refuse this commit, so the mount repeats it as the owner, whose group must be allowed.
    assert run(f"{ANN} sh -ec 'exec 3>>open; chmod 444 open; echo b >&3; sync open'; cat open") == "a\nb\n"


def test_root_mounts_a_client_of_one_user_and_does_not_become_that_user(machine):
    allow(machine, "--squash root --uids 1001 --gids 1001")
    machine.run("mount -t qunfs cluster mnt -o client=desk,writeback,attr_timeout=0.01; df mnt; stat mnt")
    assert machine.run(f"{ANN} sh -ec 'echo a > mnt/anns; cat mnt/anns'") == "a\n"
    for command in ("cat mnt/anns", "mkdir mnt/roots", "ls mnt"):
        assert DENIED in machine.run(f"! {command}"), command
    machine.run("umount mnt; mount -t qunfs cluster mnt -o client=desk,anonuid=1001,anongid=1001; mkdir mnt/chosen")
    assert machine.run("stat -c %u:%g mnt/chosen") == "1001:1001\n"


@pytest.mark.parametrize("option", ["defaults", "writeback"])
def test_a_running_mount_follows_its_rights(machine, option):
    def owners(user=""):
        """Make enough changes for a delegation, whose lease then has this user's credentials."""
        make = "d=$(mktemp -d -p mnt); for i in $(seq 40); do mkdir $d/$i; done; sync $d; stat -c %u $d/40"
        return machine.run(f"{user} sh -ec '{make}'")

    allow(machine, "--squash none --uids all --gids all")
    machine.run(f"mount -t qunfs cluster mnt -o client=desk,{option}")
    assert owners() == "0\n"
    allow(machine, "--squash root")
    assert owners() == "65534\n"
    assert owners(ANN) == "1001\n"
    allow(machine, "--squash none")
    assert owners() == "0\n"


def test_an_allowed_users_descriptor_and_lock_outlast_a_narrowing(machine):
    allow(machine, "--squash none --uids all --gids all")
    machine.run("mount -t qunfs cluster mnt -o client=desk; mkfifo -m 666 locked narrowed")
    before = "exec 3>>mnt/log; flock 3; echo a >&3; echo >locked"
    after = "read x <narrowed; echo b >&3; sync mnt/log; flock -u 3; flock 3"
    narrow = "qunfs client set cluster desk --gids 1000-65534 --yes"
    followed = "until touch mnt/followed 2>/dev/null; do sleep 0.1; done"
    machine.run(f"{ANN} sh -ec '{before}; {after}' & read x <locked; {narrow}; {followed}; echo >narrowed; wait $!")
    assert machine.run("cat mnt/log") == "a\nb\n"


@pytest.mark.skipif(not shutil.which("nfs-cp"), reason="needs libnfs-utils: run scripts/setup --for-tests")
def test_an_nfs_server_squashes_root_whatever_it_exports(machine, tmp_path):
    allow(machine, "--squash root --uids all --gids all")
    export = "/ 127.0.0.1(rw,insecure,no_root_squash,anonuid=77)"
    server = Server(machine.home / "cluster", "desk", tmp_path / "log", "--export", export)
    try:
        ports = f"nfsport={server.port()}&mountport={server.port()}"
        machine.run(f"echo a > sent; nfs-cp sent 'nfs://127.0.0.1//anonymous?{ports}'")
        allow(machine, "--squash none")
        machine.run(f"nfs-cp sent 'nfs://127.0.0.1//admin?{ports}'")
    finally:
        server.kill()
    machine.run("mount -t qunfs cluster mnt -o client=client-1")
    assert machine.run("stat -c %u:%g mnt/anonymous mnt/admin") == "77:65534\n0:0\n"
