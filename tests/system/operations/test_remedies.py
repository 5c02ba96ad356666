"""Give real servers faults, and do what ``qunfs status`` prints until the cluster is healthy."""

import shutil
import signal
from contextlib import ExitStack, closing, contextmanager
from itertools import combinations_with_replacement

import lmdb
import pytest

from qunfs.admin.health.codes import Code
from qunfs.admin.health.collect import collect_servers
from qunfs.api.own_types.installed import install
from qunfs.base.steps import Do
from qunfs.host import processes
from tests.support.clusters import started
from tests.support.commands import run_here, told
from tests.support.programs import eventually, qunfs
from tests.support.shelf import shelf
from tests.support.upkeep_cluster import DATA, User
from tests.system.operations.laptop import connected
from tests.system.operations.remedy_cases import CASES, cut_the_power, remember_a_lie, start
from tests.system.operations.remedy_site import NAMES, Site, whole_files, write_files

FAULTS = (
    "stopped",
    "lost_disk",
    "bad_database",
    "late_disk",
    "late_blocks",
    "lost_blocks",
    "bad_row",
    "deleted",
    "liar",
    "crashed",
    "power_cut",
    "no_type",
    "missed",
)


def damage_row(made, server):
    with lmdb.open(str(made.data_directory(server)), map_size=1 << 32) as database, database.begin(write=True) as rows:
        key, value = [row for row in rows.cursor() if row[0][:1] == b"q"][-server]
        rows.put(key, bytes([value[0] | 6]) + value[1:])


def inflict(made, server, fault):
    data = made.data_directory(server)
    blocks = made.blocks_directory(server)
    if fault == "deleted":
        shutil.rmtree(data)
        eventually(lambda: server in collect_servers(made).status.those(lambda one: one.has_deleted_files))
        return
    if fault == "liar":
        remember_a_lie(made, server)
        return
    if fault == "power_cut":
        cut_the_power(made, [server])
        return
    if fault == "crashed":
        processes.send_signal(pid := processes.replica_pid(made, server), signal.SIGABRT)
        assert not processes.wait_gone([pid], 60)
        return
    processes.stop(made, [server])
    for lost in {"lost_disk": [data, blocks], "lost_blocks": [blocks]}.get(fault, ()):
        shutil.rmtree(lost)
    if late := {"late_disk": data, "late_blocks": blocks}.get(fault):
        late.rename(late.with_suffix(".disk"))
        late.mkdir()
        late.with_suffix(".mounted").touch()
    if fault == "no_type":
        shutil.rmtree(made.types_directory(server))
    if fault == "bad_row":
        damage_row(made, server)
    if fault == "bad_database":
        (data / "data.mdb").write_bytes(b"x" * 65536)
    if fault not in ("stopped", "lost_disk"):
        start(made, server)


@contextmanager
def site_with_files(level, *types):
    run_here("init", "c", *level, "--clients", 2, "--contents", "replicated", "--times", "gc_every=off,scrub_every=off")
    with ExitStack() as stack:
        site = Site(stack)
        install(site.made, range(site.made.n), types)
        stack.enter_context(started(site.made, range(site.made.n)))
        stack.callback(run_here, "down", site.directory, "--yes")
        site.house.do(write_files)
        yield site


def test_each_problem_and_each_advised_command_has_a_case():
    assert set(Code) - {code for case in CASES.values() for code in case.codes} == set()
    commands = {action for action in Do if action.command}
    assert commands - {action for case in CASES.values() for action in case.runs} == set()


@pytest.mark.long
@pytest.mark.parametrize("case", CASES.values(), ids=CASES)
def test_the_remedy_works(tmp_path, monkeypatch, case):
    monkeypatch.chdir(tmp_path)
    with site_with_files(case.level) as site:
        with closing(case.play(site)) as play:
            next(play)
            site.expect(*case.codes)
            assert not list(play)
        assert site.taken >= case.runs
        assert eventually(site.take_a_step) == "healthy"
        eventually(site.problems, lambda found: {one.code for one in found}.isdisjoint(case.codes))
        site.assert_well()


def use_a_spare_fault(site, laptop):
    """If status says that one more server may fail, stop one that has had no fault, and write.  Return whether so."""
    if not told("status", site.directory)["faults_left"]:
        return False
    processes.stop(site.made, [0])
    laptop.write()
    site.house.do(User.write, b"spare", DATA)
    start(site.made, 0)
    return True


def take_a_step(site, laptop):
    """Follow one remedy, beginning with those that have only words."""
    made = site.made
    codes = {one["code"] for one in told("status", site.directory)["problem_details"]}
    lacking = [server for server in range(made.n) if not made.types_directory(server).exists()]
    if "CLIENT_CUT_OFF" in codes and laptop.missed:
        laptop.mend()
    elif codes & {"TYPE_MISSING", "TYPES_DIFFER"} and lacking:
        processes.stop(made, lacking[:1])
        install(made, lacking[:1], [shelf])
        start(made, lacking[0])
    else:
        return site.take_a_step()
    return None


@pytest.mark.long
@pytest.mark.parametrize("faults", list(combinations_with_replacement(FAULTS, 2)), ids="+".join)
def test_the_remedies_of_two_faults_work(tmp_path, monkeypatch, faults):
    monkeypatch.chdir(tmp_path)
    level = ("-b", int("bad_row" in faults), "-t", 1)  # Four servers start faster than six.
    with site_with_files(level, shelf) as site, connected(made := site.made, "client-2") as laptop:
        if "bad_row" in faults:
            site.house.text("compact")
        for server, fault in zip((2, 1), reversed(faults), strict=True):
            if fault == "missed":
                laptop.miss(server)
            else:
                inflict(made, server, fault)
        if "bad_row" in faults and told("status", made.directory)["quorum"]:
            qunfs("fsck", made.directory, "--wait", 3)  # Damage is noticed only when it is read.
        use_a_spare_fault(site, laptop)
        end = eventually(lambda: take_a_step(site, laptop))
        assert (end == "salvaged") == (set(faults) <= {"lost_disk", "bad_database"})
        if end == "salvaged" and site.move_to_a_new_cluster():
            end = "files lost"
        if end == "files lost":
            assert set(faults) <= {"lost_disk", "lost_blocks"}  # With b = 0, a block has only two copies.
            assert site.house.do(whole_files) != NAMES
        else:
            site.assert_well()
        if end == "healthy":
            assert use_a_spare_fault(site, laptop)
