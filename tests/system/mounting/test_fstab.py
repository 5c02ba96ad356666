"""The real mount(8) and umount(8), and the machines and users that they meet."""

import os
import re
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from qunfs.base.own_code import arguments_of
from qunfs.bench.system import System
from qunfs.cli import mount_helper
from qunfs.host import mounts, processes
from tests.support.clusters import temporary_replicas
from tests.support.mount_namespace import AS_NOBODY, NOBODY, TIMEOUT_S, MountNamespace, own_machine
from tests.support.programs import eventually, needs_fuse

pytestmark = [pytest.mark.long, needs_fuse]

GENERATOR = Path("/lib/systemd/system-generators/systemd-fstab-generator")
MANUAL = Path(__file__).parents[3] / "docs/guides/mounting.md"


@pytest.fixture(scope="module")
def system() -> Iterator[System]:
    with temporary_replicas(0, "async") as system:
        system.directory.chmod(0o755)
        yield system


@pytest.fixture(scope="module")
def installed(system: System) -> Iterator[MountNamespace]:
    step = re.search(r"sudo (ln .*)", mount_helper.helper.__doc__)[1]
    assert step in MANUAL.read_text()
    with own_machine(system.directory) as machine:
        machine.run(step)
        yield machine


@pytest.fixture
def machine(installed: MountNamespace, system: System) -> Iterator[MountNamespace]:
    yield installed
    installed.run("umount -al -t fuse.qunfs")
    eventually(lambda: not mounts.records(system.cluster))


@pytest.fixture
def nobody(machine: MountNamespace) -> str:
    if said := machine.run(f"{AS_NOBODY} {sys.executable} -c 'import qunfs.cli.program' 2>&1 | tail -1"):
        pytest.skip(f"other users cannot run this installation ({said}): chmod -R a+rX * .venv")
    return AS_NOBODY


def server_of(system: System) -> int:
    (record,) = mounts.records(system.cluster)
    return record.pid


def test_what_one_type_writes_the_other_shows_read_only(machine: MountNamespace) -> None:
    machine.run("mount -t qunfs cluster mnt -o client=client-2,contents=bytes; echo hello > mnt/a")
    assert machine.run("grep -rl hello bytes")
    options = "client=client-2,contents=bytes,ro,noexec,nosuid,nodev,noatime,odd"
    assert "as client-2; log: " in machine.run(f"umount mnt; mount -snv -t fuse.qunfs cluster mnt -o {options}")
    assert machine.options_at("mnt") >= {"ro", "noexec", "nosuid", "nodev", "noatime"}
    assert machine.run("cat mnt/a") == "hello\n"
    assert "Read-only file system" in machine.run("touch mnt/b", 1)
    assert "unmount it and mount it again" in machine.run("mount -o remount,rw mnt", 1)
    machine.run("qunfs umount mnt")


def test_a_line_of_fstab_is_mounted_once_and_is_not_lossy(machine: MountNamespace, system: System) -> None:
    options = "defaults,async,_netdev,nofail,relatime,x-systemd.automount,comment=x,soft,timeo=900"
    machine.run(f"echo $PWD/cluster/ $PWD/mnt qunfs {options} 0 0 > fstab; mount -a; mount -a")
    assert machine.run("findmnt -rno SOURCE,FSTYPE mnt") == f"{system.cluster.directory} fuse.qunfs\n"
    assert "soft,timeo=900,show_source" in arguments_of(server_of(system))
    assert "something is mounted there" in machine.run("mount $PWD/mnt", 32)
    machine.run("qunfs umount mnt")


def test_a_line_of_fstab_mounts_a_directory_of_the_tree(machine: MountNamespace, system: System) -> None:
    machine.run("mount -t qunfs cluster mnt; mkdir -p 'mnt/part/a, b/inside'; umount mnt")
    option = r'subdir="/part/a,\040b"'
    (machine.home / "fstab").write_text(f"{system.cluster.directory} {machine.home}/mnt qunfs {option}\n")
    assert machine.run("mount -a; mount -a; ls mnt") == "inside\n"
    assert "/mnt (process" in machine.run("qunfs status cluster")
    machine.run("mkdir -p whole; qunfs mount cluster whole --client client-2; rm -r whole/part; qunfs umount whole")
    assert "Stale file handle" in machine.run("ls mnt", 2)
    assert "/mnt (process" in machine.run("qunfs status cluster")
    machine.run("qunfs umount mnt")
    assert "/part does not exist" in machine.run("mount $PWD/mnt", 32)


def test_unsent_updates_are_told_of_although_the_table_names_the_cluster(
    machine: MountNamespace, system: System
) -> None:
    machine.run("mount -t qunfs cluster mnt -o writeback,client=client-4")
    assert "writeback,show_source" in arguments_of(server_of(system))
    ask = "from pathlib import Path; from qunfs.admin import mounts; print(mounts.folder_named_at(Path('mnt')))"
    assert machine.run(f'python -c "{ask}"') == f"{system.cluster.contents_directory('client-4')}\n"


@pytest.mark.parametrize("words", ["$PWD/mnt", "$PWD/mnt -c"], ids=["typed", "systemd"])
def test_umount_waits_for_the_process_of_the_mount(machine: MountNamespace, system: System, words: str) -> None:
    machine.run("mount -t qunfs cluster mnt -o writeback,client=client-4")
    refusal = machine.run(f"exec 3<mnt; LIBMOUNT_DEBUG=cxt umount {words}", 32)
    assert "busy" in refusal
    assert re.search(r"/sbin/umount\.fuse\.qunfs +\.\.\. found", refusal), "without it the process may win the race"
    still_there = f"cat /proc/{server_of(system)}/cmdline 2>/dev/null || true"
    assert "--foreground" not in machine.run(f"mktemp -p mnt; umount {words}; {still_there}")


def test_netdev_stays_in_the_table_after_an_earlier_mount(machine: MountNamespace) -> None:
    machine.run("mount -t qunfs cluster mnt; qunfs umount mnt; mount -t qunfs cluster mnt -o _netdev")
    machine.run("umount -a -O _netdev -t fuse.qunfs")
    machine.run("findmnt mnt", 1)


def test_an_ordinary_user_mounts_and_unmounts(machine: MountNamespace, nobody: str) -> None:
    if "NoNewPrivs:\t1" in Path("/proc/self/status").read_text():
        pytest.skip("set-user-ID programs gain nothing here")
    machine.run(
        "mkdir -p theirs 'ä, b/clients'; cp cluster/cluster.toml ä*; cp -r cluster/clients/client-3 ä*/clients;"
        f"chown -R {NOBODY} theirs ä*"
    )
    home = machine.home
    (home / "fstab").write_text(f"{home}/ä,\\040b {home}/theirs fuse.qunfs noauto,user 0 0\n")
    assert machine.run(f"mount -a; {nobody} mount $PWD/theirs; {nobody} ls theirs >/dev/null") == ""
    assert machine.options_at("theirs") >= {f"user_id={NOBODY}", "noexec"}
    assert machine.run("findmnt -no SOURCE theirs") == f"{home}/ä, b\n"
    machine.run(f"{nobody} umount $PWD/theirs; ! findmnt theirs")


def test_files_in_the_mount_point_stop_the_helper_but_no_script(machine: MountNamespace) -> None:
    assert "-o nonempty" in machine.run("mkdir -p full/old; mount -t qunfs cluster full", 32)
    machine.run("mount -f -t qunfs cluster full -o nonempty; test -d full/old")
    assert "is not empty" in machine.run("qunfs mount cluster full; test ! -d full/old; qunfs umount full")


@pytest.mark.parametrize(
    ("command", "status", "said"),
    [
        ("mount -t qunfs cluster mnt -o clinet=a", 1, "did you mean client?"),
        ("mount.qunfs cluster", 1, "MOUNTPOINT"),
        ("mount -t qunfs scratch mnt", 32, "cluster.toml: No such file"),
    ],
)
def test_exit_codes_are_those_of_mount(machine: MountNamespace, command: str, status: int, said: str) -> None:
    assert said in machine.run(command, status)


def test_the_process_stays_in_the_group_of_an_automounter_until_it_has_mounted(system: System) -> None:
    replica = processes.replica_pid(system.cluster, 0)
    words = [Path(sys.executable).with_name("mount.qunfs"), system.cluster.directory, system.scratch]
    os.kill(replica, signal.SIGSTOP)
    with subprocess.Popen([*words, "-o", f"async,wait={TIMEOUT_S}"], process_group=0) as helper:
        try:
            while not (found := mounts.daemons_of(system.scratch)):
                assert helper.poll() is None
                time.sleep(0.05)
            assert os.getpgid(found[0]) == helper.pid
        finally:
            os.kill(replica, signal.SIGCONT)
    assert helper.returncode == 0
    assert os.getsid(found[0]) == found[0]
    assert "show_source" in arguments_of(found[0])  # and no async beside it
    mounts.unmount(system.scratch)


@pytest.mark.skipif(not GENERATOR.exists(), reason="needs systemd")
def test_systemd_makes_an_automount_of_the_line_in_the_manual(machine: MountNamespace) -> None:
    (machine.home / "fstab").write_text(re.search(r"(?m)^/srv.*x-systemd.automount.*\n", MANUAL.read_text())[0])
    machine.run(f"mkdir units; SYSTEMD_LOG_TARGET=console {GENERATOR} $PWD/units $PWD/units $PWD/units")
    assert "Type=qunfs" in machine.run("cat units/mnt-q.mount")
    assert "Where=/mnt/q" in machine.run("cat units/remote-fs.target.*/mnt-q.automount")


@pytest.mark.parametrize("command", ["bench work", "bench creates"])
def test_a_closed_device_is_named_before_anything_starts(machine: MountNamespace, nobody: str, command: str) -> None:
    said = machine.run(f"chmod 600 own/fuse; trap 'chmod 666 own/fuse' EXIT; {nobody} qunfs {command}", 1)
    assert re.fullmatch(r"qunfs: /dev/fuse: .*chmod 666.*\n", said)


@pytest.mark.parametrize("command", ["mount cluster mnt", "client add cluster eve", "fsck cluster"])
def test_the_files_of_another_user_are_named(machine: MountNamespace, nobody: str, command: str) -> None:
    said = machine.run(f"! {nobody} qunfs {command}")
    assert re.fullmatch(r"qunfs: .*cluster.*Permission denied.*; .*\n", said)
