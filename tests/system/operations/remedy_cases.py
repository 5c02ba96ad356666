"""For each kind of problem, a way to give it to real servers, and to do what ``qunfs status`` then advises.

A case is a generator.  It causes the problems and yields.  Then it runs the advised commands, and does by hand what
the advice says only in words.  test_remedies.py runs the cases, and checks the cluster afterwards.
"""

import errno
import os
import re
import shlex
import shutil
import signal
import socket
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

import pytest
import trio

from qunfs.admin import contents
from qunfs.admin.health import accusations, proofs
from qunfs.admin.health.codes import Code
from qunfs.admin.health.collect import collect_servers
from qunfs.admin.servers import stop_upkeep
from qunfs.base.steps import Do
from qunfs.client.driver.registers import open_registers
from qunfs.cluster.config_updates import add_client
from qunfs.cluster.file import file_hash
from qunfs.cluster.keys import lock_directory
from qunfs.cluster.model import TCP_ONLY
from qunfs.host import mounts, processes, thread_status
from qunfs.maintenance.scan.walk import SUPERUSER
from qunfs.maintenance.upkeep.schedule import JobRecord
from qunfs.native import PURE
from qunfs.net import name_lookups
from qunfs.net.version_negotiation import PROTOCOL
from qunfs.objects.genesis import genesis_rows
from qunfs.objects.ids import ROOT
from qunfs.protocol.model.errors import LocalError
from qunfs.server.blocks.supervisor import require_running
from qunfs.server.store import open_store
from tests.support import commands, disks
from tests.support.clusters import ASYNC, mounted, up
from tests.support.commands import here, restart, restart_with_a_wrong_clock, run_here
from tests.support.intruder import Forger, directory
from tests.support.programs import QUNFS, eventually, qunfs, stopped
from tests.support.syscalls import refused
from tests.support.upkeep_cluster import DATA, DAY, User, record_of
from tests.support.write_back_cluster import ASKING, WriteBackCluster, fsync
from tests.system.operations.remedy_site import Site, in_background, shell, write_files

ONE = ("-b", 0)
FOUR = ("-b", 0, "-t", 1)
SIX = ("-b", 1)
OTHER_BOOT = "async 00000000-0000-4000-8000-000000000000"


class Case(NamedTuple):
    play: Callable[[Site], Iterator[None]]
    codes: tuple[Code, ...]
    """The problems that must be reported when the case first yields, and be gone at its end."""
    runs: set[Do]
    """The advised commands that the case must have run."""
    level: tuple[object, ...]


CASES: dict[str, Case] = {}


def case(codes: str, runs: str = "", level: tuple[object, ...] = FOUR):
    def register(play):
        found = tuple(Code[name] for name in codes.split())
        CASES[play.__name__] = Case(play, found, {Do[name] for name in runs.split()}, level)
        return play

    return register


def start(made, *servers):
    """Start servers as ``qunfs serve`` does on their own machines, without the checks of ``qunfs up``."""
    for server in servers:
        with suppress(LocalError):
            processes.start_and_wait(made, [server], ASYNC)


def start_hindered(made, server):
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("HINDRANCES", str(Path.cwd()))
        patch.setenv(PURE, "1")
        patch.setenv(TCP_ONLY, "1")
        patch.setenv("PYTHONPATH", str(commands.ROOT), prepend=os.pathsep)
        processes.stop(made, [server])
        processes.start_and_wait(made, [server], [], module="tests.system.operations.hindered_server serve")


def proof_against(server):
    proof = {"server": server, "proof": True, "incarnation": 0, "count": 0, "first": 0, "last": 0}
    return proof | {"evidence": "", "text": "", "told_by": ""}


def remember_a_lie(made, server):
    proofs.remember(made, collect_servers(made).status.incarnations(), [proof_against(server)])


def move_to_small_disk(site, folder, mebibytes):
    """Put a stopped server's folder on a disk of its own."""
    aside = folder.rename(folder.with_name("aside"))
    site.stack.enter_context(disks.disk(folder, f"size={mebibytes}m,mode=700"))
    site.stack.callback(run_here, "down", site.directory, "--yes")
    assert not shell(f"cp -a --sparse=always {aside}/. {folder} && rm -r {aside}").returncode


def other_machine(site, *parts):
    """Return a directory with cluster.toml and some other parts of the cluster's."""
    there = Path("there").absolute()
    there.mkdir()
    shutil.copy(site.directory / "cluster.toml", there)
    for part in parts:
        shutil.copytree(
            site.directory / part, there / part, ignore=shutil.ignore_patterns("data*", "blocks*", "*socket*")
        )
    return there


def change_unnoticed(site, client="carol"):
    """Make a new version of cluster.toml, which the running servers are not told about."""
    add_client(site.directory, client)


# ---- Servers that are down


@case("UNAVAILABLE BLOCKS_UNWRITABLE REPLICA_DOWN BLOCK_SERVER_DOWN REPLICA_STARTING SCRUB_UNKNOWN", "UP")
def most_servers_stopped(site):
    processes.stop(site.made, range(4))
    start(site.made, 0)
    yield
    site.run(Do.UP)


@case("REPLICA_DOWN", "RESUME")
def suspended(site):
    processes.send_signal(processes.replica_pid(site.made, 1), signal.SIGSTOP)
    yield
    site.run(Do.RESUME)


@case("REPLICA_DOWN", "KILL UP")
def hanging(site):
    processes.send_signal(processes.replica_pid(site.made, 1), signal.SIGSTOP)
    with pytest.MonkeyPatch.context() as patch:  # It must not look suspended.
        patch.setattr(thread_status, "status_of", lambda *_: {})
        yield
    site.run(Do.KILL)
    site.run(Do.UP)


@case("REPLICA_DOWN", "GIVE_UP_DISK")
def disk_gone_for_good(site):
    processes.stop(site.made, [1])
    shutil.rmtree(data := site.made.data_directory(1))
    data.mkdir()
    data.with_suffix(".mounted").touch()
    yield
    site.run(Do.GIVE_UP_DISK)


@case("NAME_LOOKUP_FAILED")
def no_name_server(site):
    look_up = name_lookups.look_up

    def fail(host, *rest):
        if host != "localhost":
            return look_up(host, *rest)
        raise socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution")

    there = other_machine(site, "clients")
    file = there / "cluster.toml"
    file.write_text(file.read_text().replace('host = "127.0.0.1"', 'host = "localhost"', 1))
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(site, "directory", there)
        patch.setattr(name_lookups, "look_up", fail)
        patch.setattr(name_lookups, "_known", {})
        yield


@case("LINK_BROKEN START_UNACKNOWLEDGED")
def cut_link(site):
    made = site.made
    Path("cut").write_text(f"{made.servers[0].port} {made.servers[1].port}")
    for server in (0, 1):
        start_hindered(made, server)
    eventually(lambda: len(collect_servers(made).status.those(lambda one: one.is_ready)) == 4)
    processes.stop(made, [2])
    site.house.do(User.create, b"meanwhile")
    yield
    Path("cut").unlink()


@case("CLOCK_WRONG")
def wrong_clock(site):
    restart_with_a_wrong_clock(site.made, 1, 3600)
    yield
    restart(site.made, 1)


@case("CLOCK_SKEWED")
def skewed_clock(site):
    restart_with_a_wrong_clock(site.made, 1, 40)
    yield
    restart(site.made, 1)


@case("SERVER_IN_DRILL", "STOP_DRILL")
def drill(site):
    with in_background(*QUNFS, "drill", site.directory, "slow", "--server", 1, "--for", 600, "--yes"):
        yield
        site.run(Do.STOP_DRILL)


# ---- Lost and damaged data


@case("TOO_FEW_DISKS DATA_MISSING")
def two_disks_come_late(site):
    folders = [site.made.data_directory(server) for server in (1, 2)]
    processes.stop(site.made, [1, 2])
    for data in folders:
        data.rename(data.with_name("late"))
    start(site.made, 1, 2)
    yield
    processes.stop(site.made, [1, 2])
    for data in folders:
        shutil.rmtree(data)
        data.with_name("late").rename(data)


@case("TOO_FEW_DISKS", "STOP_AND_SALVAGE", SIX)
def two_disks_are_gone(site):
    processes.stop(site.made, [1, 2])
    for server in (1, 2):
        shutil.rmtree(site.made.data_directory(server))
    yield
    site.run(Do.STOP_AND_SALVAGE)
    assert site.move_to_a_new_cluster() == 0


@case("REPLICA_REBUILDING", "REBUILD")
def slow_rebuild(site):
    begin_a_rebuild(site.made)
    yield
    Path("slow").unlink()
    site.run(Do.REBUILD)


@case("REPLICA_REBUILDING TOO_FEW_DISKS", "SALVAGE", SIX)
def disk_lost_during_a_rebuild(site):
    begin_a_rebuild(site.made)
    processes.stop(site.made, [2])
    shutil.rmtree(site.made.data_directory(2))
    yield
    run_here("down", site.directory)
    site.run(Do.SALVAGE)
    assert site.move_to_a_new_cluster() == 0


def begin_a_rebuild(made):
    Path("slow").touch()
    processes.stop(made, [1])
    shutil.rmtree(made.data_directory(1))
    start_hindered(made, 1)
    eventually(lambda: collect_servers(made).status.those(lambda one: one.is_rebuilding))


@case("DATA_DELETED", "DUMP FROM_NOTHING")
def deleted_files(site):
    shutil.rmtree(site.made.data_directory(1))
    yield
    site.run(Do.DUMP)
    site.run(Do.FROM_NOTHING)


@case("DATA_DELETED", "DUMP", ONE)
def deleted_files_of_the_only_server(site):
    shutil.rmtree(site.made.data_directory(0))
    yield
    site.run(Do.DUMP, exits=(0, 4))
    assert site.move_to_a_new_cluster() == 0


def damage_the_root(made, server):
    processes.stop(made, [server])
    rows = genesis_rows(made.genesis.uid, made.genesis.gid, made.genesis.mode, made.genesis.time_ns)
    with closing(open_store(made.data_directory(server), rows)) as store:
        store._damage(ROOT)
    start(made, server)


@case("DATA_DAMAGED", "REBUILD")
def damaged_object(site):
    Path("slow").touch()
    damage_the_root(site.made, 1)
    start_hindered(site.made, 1)
    yield
    Path("slow").unlink()
    site.run(Do.REBUILD)


@case("DATA_REPAIRED")
def repaired_object(site):
    damage_the_root(site.made, 1)
    yield
    run_here("rebuild", site.directory, "--server", 1, "--from-nothing")  # Onto a disk that was checked.


def damage_the_log_of_registers(made, server):
    record_of(made, put=JobRecord(int(time.time()), int(time.time())))
    processes.stop(made, [server])
    (made.data_directory(server) / "registers/journal").write_bytes(b"x")
    start(made, server)


@case("REGISTERS_MISSING")
def damaged_registers(site):
    damage_the_log_of_registers(site.made, 1)
    yield
    (site.made.data_directory(1) / "registers").rename("registers")


@case("REGISTERS_MISSING", "STOP_AND_ACCEPT_LOSS", ONE)
def damaged_registers_of_the_only_server(site):
    damage_the_log_of_registers(site.made, 0)
    yield
    site.run(Do.STOP_AND_ACCEPT_LOSS)


def cut_the_power(made, servers):
    processes.stop(made, servers)
    for server in servers:
        (made.data_directory(server) / "clean").rename(marker := made.data_directory(server) / "unclean")
        marker.write_text(OTHER_BOOT)
    start(made, *servers)


@case("REPLICA_DOWN", "FROM_NOTHING")
def power_cut_of_one_server(site):
    cut_the_power(site.made, [1])
    yield
    site.run(Do.FROM_NOTHING)


@case("REPLICA_DOWN", "ACCEPT_LOSS", ONE)
def power_cut_of_the_only_server(site):
    cut_the_power(site.made, [0])
    yield
    site.run(Do.ACCEPT_LOSS)


@case("REPLICA_DOWN", "ACCEPT_LOSS", SIX)
def power_cut_of_an_idle_cluster(site):
    cut_the_power(site.made, range(6))
    yield
    site.run(Do.ACCEPT_LOSS)


def restore_copies_of_running_servers(site, marker=None):
    """Give each server its disk of another moment.  Without ``marker``, the disks show no sign of a loss."""
    made = site.made
    for server in range(made.n):
        site.house.do(write_files)
        for name in (b"%d-%d" % (server, number) for number in range(3)):
            site.house.do(User.create, name)
        assert not shell(f"cp -a {made.data_directory(server)} copy{server}").returncode
    processes.stop(made, range(made.n))
    for server in range(made.n):
        shutil.rmtree(data := made.data_directory(server))
        Path(f"copy{server}").rename(data)
        if marker:
            (data / "unclean").write_text(marker)


@case("REPLICA_DOWN", "ACCEPT_LOSS", SIX)
def power_cut_of_a_busy_cluster(site):
    restore_copies_of_running_servers(site, OTHER_BOOT)
    assert qunfs("up", site.directory).returncode == 1
    yield
    (salvage,) = re.findall("qunfs down .*--salvage", site.run(Do.ACCEPT_LOSS, exits=(1,)))
    assert qunfs("up", site.directory).returncode == 1
    assert not collect_servers(site.made).status.replicas
    assert shell(salvage.replace("FILE", "a.dump")).returncode == 4
    assert site.move_to_a_new_cluster() == 0


@case("DISKS_DISAGREE", "STOP_AND_SALVAGE", SIX)
def power_cut_of_separate_machines(site):
    restore_copies_of_running_servers(site, OTHER_BOOT)
    for server in range(6):
        processes.start_and_wait(site.made, [server], [*ASYNC, "--accept-loss"])
    yield
    assert here("status", site.directory, "--check")[0] == 2
    site.run(Do.STOP_AND_SALVAGE, exits=(4,))
    assert site.move_to_a_new_cluster() == 0


@case("DISKS_DISAGREE", "STOP_AND_SALVAGE")
def restored_copies(site):
    restore_copies_of_running_servers(site)
    start(site.made, *range(4))
    yield
    site.run(Do.STOP_AND_SALVAGE, exits=(0, 4))
    assert site.move_to_a_new_cluster() == 0


@case("NAMESPACE_LOST", "ACCEPT_LOST_NAMESPACE", ONE)
def all_replicas_empty(site):
    site.house.text("snapshot take")
    processes.stop(site.made, [0])
    shutil.rmtree(site.made.data_directory(0))
    start(site.made, 0)
    yield
    site.house.text("snapshot restore", "latest", "/")
    site.run(Do.ACCEPT_LOST_NAMESPACE, "--yes")


# ---- Liars


@case("SERVER_LIES", "READ_HELP FROM_NOTHING")
def liar_with_a_bad_disk(site):
    remember_a_lie(site.made, 1)
    yield
    site.run(Do.READ_HELP)
    site.run(Do.FROM_NOTHING)


@case("SERVER_LIES", "REPLACE")
def liar_after_a_break_in(site):
    remember_a_lie(site.made, 1)
    yield
    site.run(Do.REPLACE, "--yes")


@case("SERVER_ACCUSED", "FSCK")
def lying_client(site):
    async def accuse():
        async with open_registers(site.made, client="client-2") as registers:
            identity = proofs.identity_of(site.made, 1)
            await accusations.publish(registers, [0] * 4, [proof_against(1) | {"identity": identity}])

    trio.run(accuse)
    yield
    site.run(Do.FSCK)
    run_here("client", "remove", site.directory, "client-2", "--yes")


@case("BLOCK_SERVER_ACCUSED", "REPLACE SCRUB", SIX)
def lying_block_server(site):
    with site.house.liar(1, "wrong"):
        here("contents", "scrub", site.directory)
        yield
    site.run(Do.REPLACE, "--yes")
    site.run(Do.SCRUB, exits=(0, 4))


# ---- Full disks


@case("NO_SPACE DISK_FULL", "SHOW_USAGE", ONE)
def full_disk(site):
    processes.stop(site.made, [0])
    move_to_small_disk(site, data := site.made.data_directory(0), 200)
    disks.leave_free(data, 1 << 20)
    start(site.made, 0)
    yield
    assert "ballast" in site.run(Do.SHOW_USAGE)
    (data / "ballast").unlink()


@case("DISK_SPACE_LOW", "SHOW_USAGE", ONE)
def nearly_full_disk(site):
    processes.stop(site.made, [0])
    move_to_small_disk(site, data := site.made.data_directory(0), 200)
    start(site.made, 0)
    disks.leave_free(data, 12 << 20)
    yield
    assert "ballast" in site.run(Do.SHOW_USAGE)
    (data / "ballast").unlink()


async def fill_with_a_file(user: User):
    with suppress(OSError):
        for number in range(200):
            await user.write(b"large %d" % number, os.urandom(1 << 20))


async def remove_large_files(user: User):
    for name in await user.names():
        if name.startswith(b"large"):
            await user.service.remove(SUPERUSER, ROOT, name)


def give_blocks_a_small_disk(site):
    processes.stop(site.made, [0])
    move_to_small_disk(site, site.made.blocks_directory(0), (site.made.reserve_bytes >> 20) + 40)
    start(site.made, 0)
    require_running(site.made, [0])


@case("BLOCK_DISK_FULL BLOCK_SPACE_LOW BLOCKS_UNWRITABLE", "GC", ONE)
def full_block_disk(site):
    give_blocks_a_small_disk(site)
    site.house.do(fill_with_a_file)
    yield
    site.house.do(remove_large_files)
    site.run(Do.GC, "--grace 0 --yes")  # The default would keep them for a day.


@case("SNAPSHOTS_HOLD_SPACE", "DROP_SNAPSHOTS", ONE)
def snapshot_of_removed_files(site):
    give_blocks_a_small_disk(site)
    site.house.do(User.write, b"large", os.urandom(20 << 20))
    site.house.text("snapshot take")
    site.house.do(remove_large_files)
    site.house.collect_at_once()
    disks.leave_free(site.made.blocks_directory(0), site.made.reserve_bytes + (2 << 20))
    yield
    site.run(Do.DROP_SNAPSHOTS, "--yes", TIME="now")
    site.house.collect_at_once()


@case("SNAPSHOTS_HOLD_QUOTA", "SET_QUOTA", ONE)
def quota_held_by_a_snapshot(site):
    site.house.do(User.write, b"large", os.urandom(20 << 20))
    site.house.text("snapshot take")
    site.house.do(remove_large_files)
    site.house.collect_at_once()
    site.house.do(User.write, b"kept", os.urandom(8 << 20))
    run_here("client", "quota", site.directory, "client-1", "--size", "8M")
    site.checker = "client-2"
    yield
    site.run(Do.SET_QUOTA, f"{site.directory} client-1 --size 1G")


@case("CLIENT_GROWING", "SET_QUOTA", ONE)
def growing_client(site):
    run_here("client", "add", site.directory, "ann", "--volume", "/ann")
    run_here("client", "quota", site.directory, "ann", "--size", "8M")
    with mounted(site.directory, Path("m").absolute(), "--client", "ann") as mount:
        for number in range(600):
            (mount / str(number)).symlink_to("x" * 4000)
    yield
    site.run(Do.SET_QUOTA, f"{site.directory} ann --size 1G")


# ---- Blocks, upkeep and snapshots


@case("BLOCKS_LOST", "SCRUB")
def lost_blocks(site):
    processes.stop(site.made, [1])
    shutil.rmtree(site.made.blocks_directory(1))
    start(site.made, 1)
    yield
    site.run(Do.SCRUB, exits=(0, 4))


@case("BLOCK_SERVER_FAILING")
def failing_block_disk(site):
    with site.house.liar(1, "none"):
        yield


@case("COPIES_MISSING", "SCRUB")
def scrub_without_enough_servers(site):
    site.house.do(User.empty_server, 0)
    with ExitStack() as stack:
        for server in range(4):
            stack.enter_context(site.house.liar(server, "full"))
        here("contents", "scrub", site.directory)
    yield
    site.run(Do.SCRUB)


@contextmanager
def losing_its_blocks(site):
    """Write the file ``large``, and lose one of its blocks after the ``with`` block.  A scrub then finds that out."""

    async def names(user: User):
        return {one.name for one in await user.blocks.listing(0)}

    before = site.house.do(names)
    site.house.do(User.write, b"large", os.urandom(1000) + DATA)
    added = sorted(site.house.do(names) - before)
    largest = max(map(bytes, site.house.do(lambda user: user.blocks.get(added))), key=len)
    yield
    processes.stop(site.made, [0])
    for file in filter(Path.is_file, site.made.blocks_directory(0).rglob("*")):
        if largest in (stored := file.read_bytes()):
            file.write_bytes(stored.replace(largest, bytes(len(largest))))
    start(site.made, 0)
    require_running(site.made, [0])
    here("contents", "scrub", site.directory)


@case("FILES_UNREADABLE", "SCRUB", ONE)
def file_without_blocks(site):
    with losing_its_blocks(site):
        pass
    yield
    assert "/large" in site.run(Do.SCRUB, exits=(4,))
    site.house.do(remove_large_files)
    site.run(Do.SCRUB)


@case("SNAPSHOTS_DAMAGED", "SCRUB", ONE)
def snapshot_without_blocks(site):
    with losing_its_blocks(site):
        site.house.text("snapshot take")
        site.house.do(remove_large_files)
    yield
    site.run(Do.SCRUB, exits=(4,))
    site.house.text("snapshot drop", "--before", "now", "--yes")
    site.house.text("snapshot take")
    site.run(Do.SCRUB)


@case("CONTENTS_NOT_FETCHED", "SCRUB", ONE)
def loaded_dump(site):
    site.house.text("dump", "a.dump")
    old = site.load_the_dump()
    yield
    site.run(Do.SCRUB, OLD=old)


@case("CONTENTS_UNCONFIRMED", "SCRUB", ONE)
def removed_loader(site):
    trio.run(contents.post_missing, site.made, "client-2")
    run_here("client", "remove", site.directory, "client-2", "--yes")
    yield
    site.run(Do.SCRUB)


@case("NO_CONTENTS_KEY", level=ONE)
def lost_key(site):
    (key := site.made.client_directory("client-1") / "contents.key").unlink()
    yield
    shutil.copy(site.made.client_directory("client-2") / "contents.key", key)


def edit_and_restart(site, old, new):
    processes.stop(site.made, [0])
    file = site.directory / "cluster.toml"
    file.write_text(file.read_text().replace(old, new))
    for record in site.directory.rglob("cluster.toml.taken"):  # As if the file had always been so.
        record.unlink()
    start(site.made, 0)
    require_running(site.made, [0])


def run_upkeep(site):
    site.stack.enter_context(in_background(*QUNFS, *shlex.split(site.command(Do.UPKEEP))[1:]))
    eventually(lambda: here("status", site.directory)[1].startswith("HEALTHY"))


@case("UPKEEP_FAILED", "GC", ONE)
def failed_gc(site):
    edit_and_restart(site, 'gc_every = "off"', 'gc_every = "1d"')
    record_of(site.made, put=JobRecord(now := int(time.time()), now, failures=1, trouble="a server was down"))
    yield
    site.run(Do.GC)


@case("UPKEEP_LATE", "UPKEEP", ONE)
def no_upkeep_for_days(site):
    edit_and_restart(site, 'gc_every = "off"', 'gc_every = "10s"')
    record_of(site.made, put=JobRecord(then := int(time.time()) - 4 * DAY, then, has_run=True))
    yield
    run_upkeep(site)


@case("UPKEEP_NEVER_RAN", "UPKEEP", ONE)
def upkeep_never_started(site):
    edit_and_restart(site, 'gc_every = "off"', 'gc_every = "10s"')
    yield
    run_upkeep(site)


@case("NO_SNAPSHOTS", "SCHEDULE_SNAPSHOTS", ONE)
def no_schedule(site):
    run_here("up", site.directory)
    yield
    site.run(Do.SCHEDULE_SNAPSHOTS)


@case("SNAPSHOT_MISSED", "UPKEEP", ONE)
def schedule_without_upkeep(site):
    site.house.text("snapshot schedule", "5s:10m")
    stop_upkeep(site.made)
    yield
    run_upkeep(site)


@case("SNAPSHOTS_EXPIRING", "TAKE_SNAPSHOT", ONE)
def last_snapshot_expires(site):
    site.house.text("snapshot take", "--keep", "60s")
    yield
    site.run(Do.TAKE_SNAPSHOT)


@case("SNAPSHOT_INCONSISTENT", "TAKE_SNAPSHOT", ONE)
def inconsistent_snapshot(site):
    site.house.do(lambda user: Forger(user.blocks, user.survey.seal).forge(directory(ROOT, {}), moment=False))
    yield
    site.run(Do.TAKE_SNAPSHOT)


# ---- Versions of cluster.toml, upgrades and resizes


@case("CONFIG_OUTDATED", "RELOAD", ONE)
def server_with_an_old_file(site):
    change_unnoticed(site)
    yield
    site.run(Do.RELOAD)


@case("CONFIG_OUTDATED", "PROPOSE", ONE)
def server_that_missed_a_proposal(site):
    home = site.directory
    site.directory = other_machine(site, "clients")
    change_unnoticed(site)
    yield
    site.run(Do.PROPOSE)
    run_here("accept", home, "--hash", file_hash(site.made.content), "--yes")


@case("CONFIG_FORKED", "RELOAD", ONE)
def edited_file(site):
    file = site.directory / "cluster.toml"
    file.write_text(file.read_text().replace('gc_every = "off"', 'gc_every = "1d"'))
    yield
    site.run(Do.RELOAD)


@case("CLIENT_OUTDATED", "ACCEPT", ONE)
def machine_with_an_old_file(site):
    there = other_machine(site, "clients")
    run_here("client", "add", site.directory, "carol")
    sha256 = file_hash((site.directory / "cluster.toml").read_bytes())
    site.directory = there
    yield
    site.run(Do.ACCEPT, f"--hash {sha256} --yes")


@case("CLIENT_CUT_OFF")
def client_that_missed_a_replacement(site):
    there = other_machine(site, "clients")
    run_here("server", "replace", site.directory, 1, "--yes")
    eventually(site.take_a_step)
    with lock_directory(there):  # Afterwards the mount installs the file by itself.
        site.stack.enter_context(mounted(there, Path("m").absolute(), "--client", "client-2"))
        yield


@case("CLIENT_CUT_OFF", "REMOVE_CLIENT")
def client_that_cannot_be_updated(site):
    there = other_machine(site, "clients")
    run_here("server", "replace", site.directory, 1, "--yes")
    eventually(site.take_a_step)
    with lock_directory(there), mounted(there, Path("m").absolute(), "--client", "client-2"):
        yield
    site.run(Do.REMOVE_CLIENT, "--yes", NAME="client-2")


def give_a_type(made, servers, more="", *, restarts=True):
    for server in servers:
        made.types_directory(server).mkdir(0o700, exist_ok=True)
        source = f'import qunfs\ntally = qunfs.ObjectType("tally")\n@tally.update\ndef bump(state): pass\n{more}'
        (file := made.types_directory(server) / "tally.py").write_text(source)
        file.chmod(0o600)
        if restarts:
            restart(made, server)


@case("TYPE_MISSING", "RELOAD")
def server_without_a_type(site):
    give_a_type(site.made, (0, 2, 3))
    yield
    give_a_type(site.made, [1], restarts=False)
    site.run(Do.RELOAD)


@case("TYPES_DIFFER", "RELOAD")
def two_versions_of_a_type(site):
    give_a_type(site.made, (0, 1))
    give_a_type(site.made, (2, 3), "TOP = 2")
    yield
    give_a_type(site.made, (2, 3), restarts=False)
    site.run(Do.RELOAD)


@case("NO_CLIENT_KEYS", level=ONE)
def machine_of_a_server(site):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(site, "directory", other_machine(site, "servers/0"))
        yield


@case("UPGRADE_UNFINISHED", "UPGRADE", ONE)
def unfinished_upgrade(site):
    edit_and_restart(site, f"protocol = {PROTOCOL}", f"protocol = {PROTOCOL - 1}")
    yield
    (words,) = {step.words for step in site.steps if step.action is Do.CONTINUE_UPGRADE}
    assert "--finish" in site.run(Do.UPGRADE)
    assert not shell(words[words.index("qunfs upgrade") :] + " --yes").returncode


def kill_a_resize(site, step):
    killed = f"{sys.executable} -m tests.system.operations.resize_killed {step} resize {site.directory} -t 1 --yes"
    assert shell(f"PYTHONPATH={commands.ROOT} {killed}").returncode in (-signal.SIGKILL, 128 + signal.SIGKILL)


@case("RESIZE_RUNNING", "RESIZE", ONE)
def resize_killed_while_copying(site):
    kill_a_resize(site, "notes")
    yield
    site.run(Do.RESIZE, "--yes")


@case("RESIZE_PAUSED", "RESIZE", ONE)
def resize_killed_in_the_pause(site):
    kill_a_resize(site, "all-sealed")
    yield
    site.run(Do.RESIZE, "--yes")


@case("RESIZE_UNFINISHED", "RESIZE", ONE)
def resize_killed_after_the_switch(site):
    kill_a_resize(site, "all-open")
    yield
    site.run(Do.RESIZE, "--yes")


# ---- Mounts


@case("MOUNT_KILLED", "UNMOUNT MOUNT", ONE)
def killed_mount(site):
    (mount := Path("m").absolute()).mkdir()
    assert not qunfs("mount", site.directory, mount).returncode
    site.stack.callback(qunfs, "umount", mount, "-z")
    for pid in (daemons := mounts.daemons_of(mount)):
        processes.send_signal(pid, signal.SIGKILL)
    assert not processes.wait_gone(daemons, 60)
    yield
    site.run(Do.UNMOUNT)
    site.run(Do.MOUNT)
    assert (mount / "1").read_bytes() == b"1" + DATA


@case("MOUNT_WAITING", level=ONE)
def mount_without_servers(site):
    mount = site.stack.enter_context(mounted(site.directory, Path("m").absolute()))
    processes.stop(site.made, [0])
    with in_background("mkdir", mount / "waited") as waiting:
        yield
        run_here("up", site.directory)
        assert waiting.wait() == 0


@case("MOUNT_EXPIRED", level=ONE)
def mount_of_a_dropped_snapshot(site):
    site.house.text("snapshot take")
    with mounted(site.directory, mount := Path("m").absolute(), "-o", "snapshot=latest"):
        site.house.text("snapshot drop", "--before", "now", "--yes")
        yield
    site.house.text("snapshot take")
    with mounted(site.directory, mount, "-o", "snapshot=latest"):
        assert (mount / "1").read_bytes() == b"1" + DATA


@case("UPDATES_REFUSED", level=ONE)
def refused_write_back(site):
    mounted_ones = WriteBackCluster(site.made, endings := site.stack.enter_context(ExitStack()))
    holder = mounted_ones.mount("writeback", lingers=True)
    other = mounted_ones.mount(ASKING)
    folder = holder.delegated()
    (folder / "queued").mkdir()
    with stopped(holder.process.pid):
        other.view(folder).rmdir()
    with refused(errno.EIO):
        fsync(holder.path)
    yield
    assert "refused" in holder.log.read_text()
    endings.close()
    for record in mounts.running_and_abandoned(site.made)[1]:
        qunfs("umount", record.mountpoint)


@case("FOLDER_LOST", "GIVE_UP_FOLDER", ONE)
def lost_folder(site):
    site.directory = Path("local").absolute()
    run_here("init", site.directory, *ONE)
    with up(site.directory):
        with mounted(site.directory, Path("m").absolute()) as mount:
            (mount / "file").write_text("thesis")
        shutil.rmtree(site.made.contents_directory("client-1"))
        yield
        site.run(Do.GIVE_UP_FOLDER)
        assert here("status", site.directory, "--check", "--timeout", 60)[0] == 0
    site.directory = Path("c").absolute()


@case("FOLDER_FULL", level=ONE)
def full_folder(site):
    site.directory = Path("local").absolute()
    run_here("init", site.directory, *ONE)
    small = site.stack.enter_context(disks.disk(Path("small").absolute(), "size=200m,nr_inodes=2000"))
    with up(site.directory), mounted(site.directory, Path("m").absolute(), "--contents", small / "contents") as mount:
        disks.fill_inodes(small)
        yield
        for file in small.glob("inode *"):
            file.unlink()
        (mount / "file").write_text("thesis")
        assert eventually(site.take_a_step) == "healthy"
    site.directory = Path("c").absolute()
