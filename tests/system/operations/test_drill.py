"""The operations drill: a cluster's life under a real systemd, while git and SQLite work on a mount.

The long forms type the guides' examples on nine hosts, and expect the output that they quote.  One begins with the
previous release and uses bundles, and the other uses cards.  The short form takes most of their steps on one host.
"""

import json
import re
import textwrap

import pytest

from tests.compat.rolling import releases
from tests.support.private_network import GUIDES
from tests.support.programs import eventually, needs
from tests.system.operations.guide_examples import examples, exits_in, is_as_shown
from tests.system.operations.hosts import Hosts

pytestmark = [pytest.mark.long, needs("git", "curl", "rsync", "mkfs.ext4", "setfacl")]

DIR = "/srv/qunfs"
DISK = "/mnt/disk"
WORKLOAD = """
[Unit]
RequiresMountsFor=/mnt/qunfs
[Service]
ExecStart=/opt/tests/workload run /mnt/qunfs
KillMode=mixed
[Install]
WantedBy=multi-user.target
"""
SET_UP_UNITS = (
    f"useradd --system qunfs; chown -R qunfs: {DIR}; "
    f"qunfs deploy systemd {DIR} -o /etc/systemd/system; systemctl enable --now"
)
SET_UP_FROM_BUNDLE = f"mkdir -p {DIR}; tar -xC {DIR}; {SET_UP_UNITS}"


def block_with(page: str, words: str) -> str:
    """Return the first block of shell commands in a guide that contains these words."""
    blocks = re.findall(r"```sh\n(.*?)```", (GUIDES / page).read_text(), re.DOTALL)
    return textwrap.dedent(next(block for block in blocks if words in block)).replace("DIR", DIR)


class Drill:
    def __init__(self, hosts: Hosts) -> None:
        self.hosts = hosts
        self.units: dict[str, list[int]] = {}
        """The servers that each host should run."""

    def admin(self, script: str) -> str:
        return self.hosts.run("admin", script)

    def follow(self, page: str, heading: str | None = None) -> str:
        """Type the examples in a guide or one of its sections, and return their output."""
        return "".join(self._type(*example) for example in examples(page, heading))

    def _type(self, host: str, command: str, shown: str) -> str:
        if command.startswith(("qunfs status", "curl")):  # servers take a moment to meet
            return eventually(
                lambda: self.hosts.attempt(host, command),
                lambda done: not done.returncode and is_as_shown(done.stdout, shown),
            ).stdout
        if command == f"ssh server6 qunfs up {DIR}\n":  # The guide says to start the unit in its place.
            command = f"ssh server6 '{SET_UP_UNITS} qunfs-server@3'"
        output = self.hosts.run(host, command)
        assert is_as_shown(output, shown), f"the page is out of date:\n{command}{output}"
        return output

    def deploy_with_bundles(self) -> None:
        """Set up six servers with the previous release, which cannot accept a bundle."""
        self.admin(f"qunfs init {DIR} --contents replicated --servers $(seq -s, -f 10.0.0.%g:9000 10 15)")
        for server in range(6):
            start = f"{SET_UP_FROM_BUNDLE} qunfs-server@{server}"
            self.admin(f"qunfs bundle {DIR} --server {server} -o - | ssh server{server} '{start}'")
        self.hosts.await_check("admin", DIR, 0)
        self.admin(f"rm -r {DIR}/servers")

    def link_mount_programs(self) -> None:
        self.admin(block_with("mounting.md", "ln -sf").splitlines()[0].removeprefix("sudo "))

    def start_workload(self) -> None:
        self.link_mount_programs()
        self.admin(f"echo '{DIR} /mnt/qunfs qunfs _netdev,nofail,client=client-2,wait=80 0 0' >/etc/fstab")
        self.admin(f"qunfs deploy systemd {DIR} -o /etc/systemd/system --force")
        self.admin(f"echo '{WORKLOAD}' >/etc/systemd/system/workload.service; touch /var/workload.rounds")
        self.admin("mkdir -p /mnt/qunfs /mnt/check; systemctl daemon-reload; systemctl enable --now workload")

    def move_to_disks(self, host: str, server: int, linked: bool) -> None:
        """Make a server's ``data`` and ``blocks`` mount points, or links into one disk, as the guide describes."""
        own = self.hosts.run(host, f"ls -d {DIR}/servers/*{server}").strip()
        mounts = {"a": DISK} if linked else {"a": f"{own}/data", "b": f"{own}/blocks"}
        fstab = "".join(f"/var/disks/{disk} {path} none bind 0 0\n" for disk, path in mounts.items())
        if linked:
            move = f"mv data blocks /var/disks/a; mkdir {DISK}; ln -s {DISK}/{{data,blocks}} ."
        else:
            move = "mv data/* /var/disks/a; mv blocks/* /var/disks/b"
        self.hosts.run(
            host,
            f"systemctl stop qunfs-server@{server}; cd {own}; {move}; printf '{fstab}' >/etc/fstab; "
            f"chown -h qunfs: * /var/disks/*; qunfs deploy systemd {DIR} -o /etc/systemd/system --force; "
            f"systemctl daemon-reload; systemctl start qunfs-server@{server}; findmnt {mounts['a']}",
        )
        self.hosts.await_check("admin", DIR, 0)

    def boot_with_late_disks(self, *late: str) -> None:
        """Reboot all servers, and mount some disks only once ``status`` reports that their servers are down."""
        for host in late:
            self.hosts.run(host, "mv /etc/fstab /etc/fstab.late")  # or systemd would wait for the disks
        self.hosts.reboot(*self.units.keys() - {"admin"})
        expected = {("REPLICA_DOWN", server) for host in late for server in self.units[host]}
        eventually(self._problems, expected.issubset)
        for host in late:
            self.hosts.run(host, "mv /etc/fstab.late /etc/fstab; mount -a; systemctl daemon-reload")

    def _problems(self) -> list[tuple[str, int | None]]:
        told = json.loads(self.admin(f"qunfs status {DIR} --json 2>/dev/null || true"))
        return [(one["code"], one["server"]) for one in told["problem_details"]]

    def salvage(self, *lost: str) -> None:
        """Destroy the disks of some hosts, and get the workload's files into a new cluster as the guide does."""
        self.admin("systemctl stop workload; umount /mnt/qunfs")
        for host in lost:
            self.hosts.run(host, "systemctl kill -s KILL 'qunfs-server@*'; systemctl stop 'qunfs-server@*'")
            self.hosts.run(host, "rm -r /var/disks/*/*")
        self.hosts.await_check("admin", DIR, 2)
        self.admin(f"qunfs down {DIR}; ln -s {DIR} /root/c")
        left = [host for host, servers in self.units.items() if servers and host not in lost]
        for host in left:
            self.hosts.run(host, f"qunfs down {DIR}; systemd-run --uid qunfs $(which qunfs) contents serve {DIR}")
            self.admin(f"rsync -aS '{host}:{DIR}/servers/*.*/data/' /root/{host}")
        self.admin(f"cd /root; qunfs dump c names.dump --salvage --data {' --data '.join(left)}")
        restore = block_with("backup.md", "contents serve").partition("\n")[2]
        assert "0 files lost" in self.admin(f"cd /root\n{restore}")
        self.admin("qunfs mount /root/d /mnt/check; /opt/tests/workload check /mnt/check")
        self.admin("cmp /mnt/check/bash /bin/bash")

    def upgrade(self) -> None:
        renew_units, restart = block_with("upgrade.md", "--restart").splitlines()
        for host in self.units:
            self.hosts.use(host, "new")
            self.hosts.run(host, f"{renew_units}\n{restart}")
        self.hosts.use("admin", "new")
        self.link_mount_programs()
        self.admin(f"{renew_units}\nsystemctl restart qunfs-upkeep")
        self.admin("systemctl stop workload; umount /mnt/qunfs; mount /mnt/qunfs; systemctl start workload")
        self.admin(f"qunfs upgrade {DIR} --finish --yes")
        self.distribute()

    def distribute(self) -> None:
        """Have each server's operator accept what ``admin`` has proposed."""
        sha256 = self.admin(f"sha256sum {DIR}/cluster.toml").split()[0]
        for host, servers in self.units.items():
            if servers and host != "admin":
                self.hosts.run(host, f"qunfs accept {DIR} --hash {sha256} --yes")

    def copy_cluster_file(self, host: str, then: str = "true") -> None:
        self.admin(f"ssh {host} 'cat >{DIR}/cluster.toml && {then}' <{DIR}/cluster.toml")

    def replace_with_bundle(self) -> None:
        """Replace server3 by server6 as the guide does, but with a bundle in place of the card."""
        self.admin(f"qunfs server replace {DIR} 3 --address 10.0.0.16:9000")
        for server in (0, 1, 2, 4, 5):
            self.copy_cluster_file(f"server{server}", then=f"systemctl reload qunfs-server@{server}")
        self.admin(f"qunfs bundle {DIR} --server 3 -o - | ssh server6 '{SET_UP_FROM_BUNDLE} qunfs-server@3'")
        self.admin(f"qunfs rebuild {DIR} --server 3; rm -r {DIR}/servers")

    def resize_with_bundles(self) -> None:
        """Let server7 join and server5 leave as the guide does, but with bundles in place of the cards."""
        staying = [f"server{number}" for number in (0, 1, 2, 4, 6)]
        addresses = ",".join(f"10.0.0.1{number}:9200" for number in (0, 1, 2, 4, 6, 7))
        assert exits_in(self.admin(f"qunfs resize {DIR} --servers {addresses} || echo exit $?")) == ["exit 3"]
        reuse_disks = (
            f"cd {DIR}/servers; for kind in data blocks; do new=$(realpath ?/$kind)/new; "
            "install -d -o qunfs $new; ln -s $new $(echo *.*)/$kind; done; chown -h qunfs *.*/*"
        )
        start = f"tar -xC {DIR}; {reuse_disks}; qunfs reload {DIR} && qunfs up {DIR}"
        for server, host in enumerate(staying):
            self.admin(f"qunfs bundle {DIR} --new-server {server} -o - | ssh {host} '{start}'")
        self.admin(f"qunfs bundle {DIR} --new-server 5 -o - | ssh server7 '{SET_UP_FROM_BUNDLE} qunfs-server@5'")
        self.copy_cluster_file("server5", then=f"qunfs reload {DIR}")
        self.admin(f"qunfs resize {DIR}")
        for host in (*staying, "server5", "server7"):
            self.copy_cluster_file(host)
        for host in staying:
            self.hosts.run(host, f"qunfs upgrade {DIR} --restart")
        self.admin(f"rm -r {DIR}/servers")

    def restore(self) -> None:
        """Take a snapshot between two rounds of the workload, damage the later files, and go back to the snapshot."""
        take = f"qunfs snapshot take {DIR} --label drill && cp /var/workload.rounds /var/workload.then"
        self.admin(f"flock /var/workload.rounds sh -c '{take}'")
        self.admin("systemctl stop workload; rm -r /mnt/qunfs/.git/refs; echo damaged >/mnt/qunfs/rounds.db")
        assert "is kept as /.replaced-" in self.admin(f"qunfs snapshot restore {DIR} drill /mnt/qunfs --exact")
        self.admin("grep -q damaged /mnt/qunfs/.replaced-*/rounds.db; rm -r /mnt/qunfs/.replaced-*")
        self.admin("cp /var/workload.then /var/workload.rounds; systemctl start workload")

    def share(self) -> None:
        """Create a volume with an ACL in it, as the guide does."""
        self.admin(block_with("sharing.md", "--volume"))
        self.distribute()
        assert " 20G " in self.admin(block_with("sharing.md", "df -h"))
        self.admin(f"({block_with('sharing.md', 'setfacl')})")
        self.admin(f"getfacl -Rp /mnt/ann >/var/acls; qunfs snapshot take {DIR} --label shared")

    def restore_volume(self) -> None:
        self.admin("setfacl -Rb /mnt/ann/plans; echo damaged >/mnt/ann/plans/next")
        self.admin(f"qunfs snapshot restore {DIR} shared /teams/ann --exact; rm -r /mnt/qunfs/teams/ann/.replaced-*")

    def verify_volume(self) -> None:
        """Check, through a new mount, that the volume still has its border and that its ACL still decides."""
        self.admin(f"qunfs umount /mnt/ann; qunfs mount {DIR} /mnt/ann --client ann")
        self.admin("getfacl -Rp /mnt/ann | diff - /var/acls")
        assert self.admin("runuser -u nobody cat /mnt/ann/plans/next") == "draft\n"
        for command, error in (
            ("runuser -u daemon cat /mnt/ann/plans/next", "Permission denied"),
            ("ln /mnt/qunfs/rounds.db /mnt/qunfs/teams/ann", "cross-device"),
        ):
            assert error in self.hosts.attempt("admin", command).stdout

    def end_sharing(self) -> None:
        """Restore the volume once more, from before the resize, and then remove it."""
        self.verify_volume()
        self.restore_volume()
        self.verify_volume()
        self.admin(f"qunfs umount /mnt/ann; qunfs client remove {DIR} ann --yes; rm -r /mnt/qunfs/teams")
        self.distribute()

    def reboot(self) -> None:
        self.hosts.reboot(*self.units.keys() - {"admin"})
        self.hosts.reboot("admin")

    def verify(self) -> None:
        """Check that the cluster is healthy, and that ``status --check`` says so."""
        self.hosts.await_check("admin", DIR, 0)
        for host, servers in self.units.items():
            wanted = [f"qunfs-server@{server}" for server in servers]
            eventually(lambda host=host: self.hosts.servers(host), wanted.__eq__)
            foreign = self.hosts.run(host, f"find {DIR}/servers -ignore_readdir_race ! -user qunfs ! -name lost+found")
            assert foreign == ""
        self.admin("systemctl is-active qunfs-upkeep")
        self.verify_data()

    def verify_without(self, host: str, server: int) -> None:
        """Check that the cluster can spare a server, as a healthy one must, and that ``status --check`` misses it."""
        self.hosts.run(host, f"systemctl stop qunfs-server@{server}")
        self.verify_degraded()
        self.verify_data()
        self.hosts.run(host, f"systemctl start qunfs-server@{server}")
        self.admin(f"qunfs rebuild {DIR} --server {server}")
        self.hosts.await_check("admin", DIR, 0)

    def verify_degraded(self) -> None:
        done = self.hosts.attempt("admin", f"qunfs status {DIR} --check --timeout 120")
        assert done.returncode == 1, done.stdout

    def verify_data(self) -> None:
        """Check that the workload goes on, and that a client with an empty cache reads all that it has written."""
        progress = "systemctl is-active workload; stat -c %s /var/workload.rounds"
        before = self.admin(progress)
        self.admin(f"qunfs mount {DIR} /mnt/check --client client-3 --contents $(mktemp -d)")
        eventually(lambda: self.admin(progress) != before)
        self.admin("/opt/tests/workload check /mnt/check; qunfs umount /mnt/check")


class CardDrill(Drill):
    """A drill that checks after each command from a guide that ``admin`` has no server's private key."""

    def _type(self, host: str, command: str, shown: str) -> str:
        output = super()._type(host, command, shown)
        private_keys = self.admin("find /srv -name key.pem -o -name mac.key").split()
        assert all(re.fullmatch(rf"{DIR}/(clients|resize)/.*/key.pem", path) for path in private_keys), command
        return output

    def private_keys(self, host: str) -> set[str]:
        """Return the text of each TLS key and authenticator key on a server's host."""
        files = f"$(find {DIR} -ignore_readdir_race -name key.pem -o -name mac.key)"
        return set(self.hosts.run(host, f"grep -hv 'PRIVATE KEY' {files}").split())

    def verify_data(self) -> None:
        """Check that the mount works, and that nothing that the servers have sent contains one of their keys."""
        self.admin("cp /mnt/qunfs/bash /mnt/qunfs/copy; sync /mnt/qunfs/copy; cmp /mnt/qunfs/copy /bin/bash")
        keys = " ".join(f"-e {key}" for host in self.units for key in self.private_keys(host))
        found = self.hosts.attempt("admin", f"grep -rlF {keys} {DIR} *.card")
        assert (found.returncode, found.stdout) == (1, "")


@pytest.fixture
def drill(hosts: Hosts, tmp_path_factory: pytest.TempPathFactory) -> Drill:
    hosts.install("old", releases.previous(tmp_path_factory.mktemp("previous")).folder)
    hosts.boot({"admin": "10.0.0.2"}, "old")
    return Drill(hosts)


@pytest.mark.full
def test_on_one_host(drill: Drill) -> None:
    drill.admin(f"qunfs init {DIR} -b 0 --contents replicated; useradd --system qunfs; chown -R qunfs: {DIR}")
    drill.admin("echo SERVE_OPTIONS=--metrics 9470+ >/etc/default/qunfs")
    drill.admin(f"qunfs deploy systemd {DIR} -o /etc/systemd/system; systemctl enable --now qunfs-server@0")
    drill.units = {"admin": [0]}
    drill.start_workload()
    drill.verify()

    drill.upgrade()
    drill.verify()

    drill.share()
    drill.restore_volume()
    drill.admin(f"qunfs resize {DIR} -b 0 -t 1; rm -r {DIR}/servers/0; curl -sf 127.0.0.1:9470/metrics")
    drill.units = {"admin": [0, 1, 2, 3]}
    drill.verify()
    drill.end_sharing()

    drill.admin(f"systemctl stop qunfs-server@3; rm -r {DIR}/servers/*.3/{{data,blocks}}")
    drill.verify_degraded()
    drill.admin(f"systemctl start qunfs-server@3; qunfs rebuild {DIR} --server 3")
    drill.verify()

    drill.restore()
    drill.verify_data()

    drill.reboot()
    drill.verify()


def test_on_nine_hosts(drill: Drill, hosts: Hosts) -> None:
    hosts.boot({f"server{server}": f"10.0.0.1{server}" for server in range(6)}, "old", with_disks=True)
    drill.deploy_with_bundles()
    drill.follow("deploying.md", "The first client")
    drill.units = {f"server{server}": [server] for server in range(6)}
    for host, (server,) in drill.units.items():
        assert hosts.run(host, f"cd {DIR}; ls */*/key.pem") == f"servers/{server}/key.pem\n"
        drill.move_to_disks(host, server, linked=server % 2 == 0)
    drill.admin("qunfs umount /mnt/qunfs")
    drill.start_workload()
    drill.verify()

    drill.reboot()
    drill.verify()

    drill.upgrade()
    drill.verify()

    drill.boot_with_late_disks("server1", "server3")
    drill.verify()

    drill.follow("monitoring.md")
    told = drill.follow("recovery.md", "A server does not answer")
    assert exits_in(told) == ["exit 1", "exit 2"]
    assert "replica 3: refused" in told
    assert "replica 4: " in told
    drill.verify()

    told = drill.follow("recovery.md", "A lost disk")
    assert "server 3 is ready" in told
    assert "0 with too few copies; 0 files lost" in told
    drill.verify()
    drill.verify_without("server0", 0)

    assert "data/old1" in drill.follow("recovery.md", "Damaged data")
    drill.verify()

    hosts.boot({"server6": "10.0.0.16", "server7": "10.0.0.17"}, with_disks=True)
    drill.replace_with_bundle()
    hosts.run("server3", "systemctl disable --now qunfs-server@3")
    drill.units["server6"] = drill.units.pop("server3")
    drill.move_to_disks("server6", 3, linked=True)
    drill.verify()
    drill.verify_without("server0", 0)

    drill.follow("operations.md", "Rotating a server's keys")  # from a bundle's keys to a card's

    drill.share()
    drill.restore_volume()
    drill.resize_with_bundles()
    drill.units |= {"server4": [3], "server5": [], "server6": [4], "server7": [5]}
    drill.move_to_disks("server7", 5, linked=False)
    drill.verify()
    drill.end_sharing()

    drill.restore()
    drill.verify()

    hosts.reboot("admin")
    drill.boot_with_late_disks("server0", "server2")  # Their links lead nowhere.
    drill.verify()
    drill.verify_without("server0", 0)
    assert drill.admin(f"find {DIR} -path '*/servers/*'") == ""
    assert drill.admin("cmp /mnt/qunfs/bash /bin/bash; cat /mnt/qunfs/note") == "still here\n"
    drill.admin("systemctl start qunfs-nfs; exec 3<>/dev/tcp/127.0.0.1/2049; systemctl stop qunfs-nfs")

    drill.salvage("server1", "server4")


def test_with_cards(hosts: Hosts) -> None:
    hosts.boot({"admin": "10.0.0.2"} | {f"server{number}": f"10.0.0.1{number}" for number in range(8)})
    drill = CardDrill(hosts)
    drill.follow("deploying.md", "A cluster on several machines")
    drill.follow("deploying.md", "The first client")
    drill.units = {f"server{server}": [server] for server in range(6)}
    drill.verify()

    drill.follow("operations.md", "Trusting an admin in advance")
    drill.admin(f"qunfs client add {DIR} carol --squash root")
    for host in drill.units:  # Their units let the replicas install it.
        drill.admin(f"ssh {host} cat {DIR}/cluster.toml | cmp - {DIR}/cluster.toml")

    hosts.run("server3", "systemctl disable --now qunfs-server@3")
    drill.follow("operations.md", "Replacing a server's machine")
    drill.units["server6"] = drill.units.pop("server3")
    drill.verify()

    old_keys = drill.private_keys("server2")
    drill.follow("operations.md", "Rotating a server's keys")
    assert drill.private_keys("server2").isdisjoint(old_keys)
    drill.verify()

    drill.follow("resize.md", "With systemd or containers")
    drill.units |= {"server4": [3], "server5": [], "server6": [4], "server7": [5]}
    drill.verify()
    drill.admin(f"mkdir /mnt/check; qunfs mount {DIR} /mnt/check --client client-3; cmp /mnt/check/bash /bin/bash")
