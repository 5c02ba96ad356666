"""Cases under a real systemd that the drill does not meet."""

from collections.abc import Callable
from functools import partial

import pytest

from tests.compat.rolling import releases
from tests.support.programs import eventually
from tests.system.operations.hosts import Hosts

pytestmark = pytest.mark.long


Shell = Callable[[str], str]
UNITS = "/etc/systemd/system"
ENABLED = f"ls {UNITS}/multi-user.target.wants"


def booted(hosts: Hosts) -> Shell:
    hosts.boot({"host": "10.0.0.2"})
    return partial(hosts.run, "host")


def deployed(options: str, directory: str = "/srv/c") -> str:
    return (
        f"qunfs init {directory} {options}; chown -R daemon: {directory}; qunfs deploy systemd {directory} -o {UNITS}"
    )


def await_servers(hosts: Hosts, *instances: object) -> None:
    eventually(lambda: hosts.servers("host"), [f"qunfs-server@{one}" for one in instances].__eq__)


def test_upkeep_with_a_unit_comes_and_goes_with_the_servers(hosts: Hosts) -> None:
    run = booted(hosts)
    run(deployed("-b 0 --contents replicated --times gc_every=1s") + "; qunfs up /srv/c")
    eventually(lambda: "gc: 0 files" in run("journalctl -u qunfs-upkeep"))
    run("systemctl start qunfs-nfs; exec 3<>/dev/tcp/127.0.0.1/2049; systemctl reload qunfs-nfs")
    eventually(lambda: "exports reloaded" in run("journalctl -u qunfs-nfs"))
    run("systemctl is-active qunfs-nfs; systemctl stop qunfs-nfs")
    run("qunfs down /srv/c; ! systemctl is-active qunfs-upkeep")
    eventually(lambda: "upkeep stops" in run("journalctl -u qunfs-upkeep"))
    assert run("find /srv/c ! -user daemon -o -name 'upkeep.*'") == ""


def test_units_are_restarted_in_turn_and_one_of_another_installation_is_noticed(hosts: Hosts) -> None:
    run = booted(hosts)
    run(deployed("-b 0 -t 1 --contents replicated") + "; qunfs up /srv/c")
    pids = "systemctl show --value -p MainPID qunfs-server@{0..3} qunfs-upkeep"
    before = run(pids).split()
    assert run("qunfs upgrade /srv/c --restart").count("systemd starts") == 4
    after = run(pids).split()
    assert len({*before, *after} - {"0"}) == 10
    other = "import qunfs.net.version_negotiation as i, qunfs.cli.main as m; i.RELEASE = '9'; m.main()"
    ended = hosts.attempt("host", f'python -c "{other}" upgrade /srv/c --restart')
    assert ended.returncode == 1
    assert "names another installation" in ended.stdout
    assert run(pids).split()[1:] == after[1:]


def test_a_server_with_a_unit_is_started_and_stopped_by_systemd(hosts: Hosts) -> None:
    run = booted(hosts)
    run(deployed("-b 0 -t 1") + "; rm -r /srv/c/clients")
    for command in ("up /srv/c", "rebuild /srv/c --server 0 --from-nothing --force --yes"):
        assert "systemd starts qunfs-server@0" in run(f"qunfs {command}")
        assert run("find /srv/c ! -user daemon") == ""
    assert run("cp -a /srv/c /srv/copy; qunfs down /srv/copy") == "0 replicas stopped\n"
    assert run("test -d /srv/c/servers/0/data/old1; qunfs down /srv/c") == "4 replicas stopped\n"
    assert "replicas run as root" in run("mv /srv/c/cluster.toml{,.retired}; qunfs up /srv/copy")


def test_a_loss_is_accepted_for_one_start(hosts: Hosts) -> None:
    run = booted(hosts)
    run(deployed("-b 0") + "; qunfs up /srv/c")
    power_cut = "qunfs down /srv/c; cd /srv/c/servers/0/data; mv clean unclean; echo async another-boot >unclean"
    for _ in range(2):
        run(power_cut)
        assert hosts.attempt("host", "qunfs up /srv/c").returncode == 1
        run("qunfs up /srv/c --accept-loss")
        hosts.await_check("host", "/srv/c", 0)


def test_one_host_serves_two_clusters(hosts: Hosts) -> None:
    run = booted(hosts)
    run(deployed("-b 0 --contents replicated") + "; systemctl enable --now qunfs-server@0")
    run(deployed("-b 0 --contents replicated", "/srv/d") + " --name d; systemctl enable --now qunfs-d-server@0")
    run("qunfs resize /srv/d --servers 127.0.0.1:9200")
    run("qunfs down /srv/d; mv /srv/d/servers/2.0/data /srv/moved; ln -s /srv/moved /srv/d/servers/2.0/data")
    run(f"qunfs deploy systemd /srv/d -o {UNITS} --force; systemctl daemon-reload")
    assert "/srv/moved" in run(f"cat {UNITS}/qunfs-d-server@0.service.d/resize.conf")
    hosts.reboot("host")
    hosts.await_check("host", "/srv/d", 0)
    run("systemctl is-active qunfs-d-upkeep; qunfs down /srv/d; ! systemctl is-active qunfs-d-upkeep")
    assert hosts.servers("host") == ["qunfs-server@0"]
    run("systemctl is-active qunfs-upkeep")
    hosts.await_check("host", "/srv/c", 0)


def test_a_resize_with_released_units_survives_reboots_and_a_cancel(hosts: Hosts, tmp_path_factory) -> None:
    hosts.install("old", releases.previous(tmp_path_factory.mktemp("previous")).folder)
    run = booted(hosts)
    hosts.use("host", "old")
    run(deployed("-b 0 -t 1 --contents replicated"))
    hosts.use("host", "new")
    run(f"sed -i s,/old/,/new/, {UNITS}/qunfs-*")  # as after an installation in the same place
    run("mkdir /srv/c/servers/0/blocks; echo 'none /srv/c/servers/0/blocks tmpfs uid=daemon' >/etc/fstab")
    run("systemctl enable --now qunfs-server@{0..3}")
    hosts.await_check("host", "/srv/c", 0)
    before = run(ENABLED)

    begin = "qunfs resize /srv/c -b 0 || [ $? = 3 ]"  # it waits for the new server's disk
    run(f"{begin}; qunfs up /srv/c; qunfs resize /srv/c --cancel")
    await_servers(hosts, 0, 1, 2, 3)
    assert run(ENABLED) == before

    run(f"{begin}; install -d -o daemon /srv/disk; ln -s /srv/disk /srv/c/servers/4.0/blocks; qunfs up /srv/c")
    hosts.reboot("host")
    await_servers(hosts, 0, 1, 2, 3, "4.0")
    run("qunfs contents scrub /srv/c")  # The reboot has emptied the tmpfs, and a resize waits for lost blocks.

    # The owner cannot change units, so this is what a host sees that only receives the last cluster.toml.
    assert "--restart" in run("setpriv --reuid=daemon --regid=daemon --clear-groups qunfs resize /srv/c")
    hosts.reboot("host")
    await_servers(hosts, "4.0")

    run("qunfs upgrade /srv/c --restart")
    assert run(ENABLED) == "qunfs-server@0.service\n"
    run("systemctl enable qunfs-server@3")  # as on a host that had only an old server
    hosts.reboot("host")
    await_servers(hosts, 0)
    hosts.await_check("host", "/srv/c", 0)


@pytest.mark.parametrize(
    ("mount", "fstab"),
    [("qunfs mount", ""), ("mount -t qunfs", r"/srv/c /mnt/a\040b qunfs noauto,_netdev")],
    ids=["command", "fstab"],
)
def test_a_mount_made_by_hand_outlives_its_services(hosts: Hosts, mount: str, fstab: str) -> None:
    run = booted(hosts)
    run(deployed("-b 0 --contents replicated") + "; systemctl enable --now qunfs-server@0")
    run("mkdir '/mnt/a b'; ln -s /opt/qunfs/new/bin/*mount.*qunfs /sbin")
    run(f"echo '{fstab}' >/etc/fstab; systemctl daemon-reload")
    session = run(f"{mount} /srv/c '/mnt/a b' >/dev/null 2>&1; echo $XDG_SESSION_ID").strip()
    eventually(lambda: hosts.attempt("host", f"loginctl show-session {session}").returncode)
    saving = """-p 'RequiresMountsFor="/mnt/a b"' -p 'ExecStop=sh -c "sleep 3; cd /mnt/a?b; echo saved >state"'"""
    run(f"systemd-run --remain-after-exit {saving} true")
    hosts.reboot("host")
    assert run("ls '/mnt/a b'") == ""
    run("qunfs mount /srv/c '/mnt/a b' --client client-2")
    assert run("cat '/mnt/a b/state'") == "saved\n"
    run("qunfs umount '/mnt/a b'")
    eventually(lambda: not run("systemctl list-units --no-legend 'qunfs-mount-*' 'mnt-*'"))


def test_a_line_without_netdev_gets_a_warning_and_no_ordering_cycle(hosts: Hosts) -> None:
    run = booted(hosts)
    run(deployed("-b 0") + "; qunfs up /srv/c; ln -s /opt/qunfs/new/bin/*mount.*qunfs /sbin")
    assert "add _netdev" in run("echo /srv/c /mnt qunfs noauto >/etc/fstab; systemctl daemon-reload; mount /mnt")
    hosts.reboot("host")


def test_upkeep_that_is_too_old_is_replaced_by_its_unit(hosts: Hosts, tmp_path_factory) -> None:
    hosts.install("next", releases.successor(tmp_path_factory.mktemp("next")).folder)
    run = booted(hosts)
    run(deployed("-b 0 --contents replicated") + "; qunfs up /srv/c")
    hosts.use("host", "next")
    run(f"qunfs deploy systemd /srv/c -o {UNITS} --force; systemctl daemon-reload")
    run("qunfs upgrade /srv/c --restart --server 0; qunfs upgrade /srv/c --finish --force --yes")
    eventually(lambda: run("journalctl -u qunfs-upkeep").count("upkeep runs as") == 2)
    assert "too old" in run("journalctl -u qunfs-upkeep")
    run("grep -q /next/ /proc/$(systemctl show --value -p MainPID qunfs-upkeep)/cmdline")
