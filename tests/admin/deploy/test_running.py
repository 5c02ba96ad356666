"""Processes in the background: where they listen, what they tell on SIGUSR1, and how they are found."""

import pytest

from tests.support.private_network import PrivateNetwork
from tests.support.programs import eventually, needs_fuse

pytestmark = pytest.mark.long


@needs_fuse
def test_processes_dump_their_tasks_and_are_found_after_a_move_but_not_from_a_copy(site: PrivateNetwork) -> None:
    def run(script: str) -> str:
        return site.run("admin", f"cd /srv; {script}")

    run("qunfs init c -b 0 --contents replicated; qunfs up c --durability async; qunfs mount c /mnt; echo 1 >/mnt/f")
    run("qunfs nfs c --client client-2 >c/log/nfs.log 2>&1 &")
    eventually(lambda: run("ls c/run/*.json").count("/mount-") == 2)
    pids = run(r"cat c/run/*.pid; ls c/run | sed -n 's/mount-\(.*\).json/\1/p'").split()
    assert len(pids) == 5
    eventually(lambda: "upkeep runs" in run("cat c/log/upkeep.log"))
    run(f"kill -USR1 {' '.join(pids)}")
    eventually(lambda: run("cat c/log/*").count("end of process") == 5)
    assert "in BlockService.step" in run("cat c/log/server-0.log")
    for log in ("mount-mnt", "nfs"):
        assert "task qunfs.daemons.client_process.stop_on_signals" in run(f"cat c/log/{log}.log")

    assert run("cp -a c copy; qunfs down copy") == "0 replicas stopped\n"
    assert run("mv c moved; cp -a moved c; qunfs down c; rm -r c") == "0 replicas stopped\n"
    said = run("mkdir /mnt/d; qunfs down moved")
    assert "1 replica stopped\n" in said
    assert "/mnt is still mounted" in said
    assert "nfs://127.0.0.1:2049 is still served" in said
    assert "clean" in run("ls moved/servers/0/data").split()
    run("qunfs up moved; rmdir /mnt/d; qunfs umount /mnt")
    assert run("ls").split() == ["copy", "moved"]
    assert "Traceback" not in run("cat moved/log/*")
    # Between disks, mv copies and then removes, and fails if a process creates a file meanwhile.
    # So stop them all: also the NFS server, and the jobs in upkeep's process group.
    pids = run(r"cat moved/run/*.pid; ls moved/run | sed -n 's/^mount-\([0-9]*\).json$/\1/p'").split()
    everyone = " ".join([*pids, "-" + run("cat moved/run/upkeep.pid").strip()])
    run(f"kill -STOP -- {everyone}; mv moved /mnt/other-disk; kill -CONT -- {everyone}")
    assert "1 replica stopped\n" in run("qunfs down /mnt/other-disk --yes")


def test_a_name_that_means_loopback_is_warned_of_and_listen_helps(site: PrivateNetwork) -> None:
    site.add("debian", "10.0.0.3")
    site.run("debian", "rm /etc/hosts; echo 127.0.1.1 debian >/etc/hosts")
    for command in ("qunfs init c -b 0 --servers debian:9000 --contents replicated", "qunfs up c", "cat c/log/*"):
        assert "debian is 127.0.1.1 on this machine" in site.run("debian", f"cd /srv; {command}")
    call = "exec 3<>/dev/tcp/debian/9000 4<>/dev/tcp/debian/9100"
    assert "refused" in site.attempt("admin", call).stdout
    assert "127.0.1.1" not in site.run("debian", "qunfs down /srv/c; qunfs up /srv/c --listen 0.0.0.0")
    site.run("admin", call)


def test_a_server_behind_nat_starts_with_listen(site: PrivateNetwork) -> None:
    site.run("admin", "qunfs init /srv/c -b 0 --servers 10.0.0.99:9000")
    assert "give --listen" in site.attempt("admin", "qunfs up /srv/c").stdout
    assert site.attempt("admin", "qunfs up /srv/c --listen 10.0.0.2:9000").returncode == 2
    assert "10.0.0.2:9000" in site.run("admin", "qunfs up /srv/c --listen 10.0.0.2; ss -ltn")
