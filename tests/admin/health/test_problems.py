"""Problems, verdicts and the guard, without a running cluster."""

import re
from pathlib import Path

import pytest

from qunfs import cluster
from qunfs.admin.health.codes import Code
from qunfs.admin.health.problems import Health, problems, verdict
from qunfs.admin.health.stop_safety import Action, faults_left, obstacles, still_restarting
from qunfs.admin.health.view import PublishedRecords
from qunfs.cluster import resizing
from qunfs.maintenance.upkeep.garbage_collection import GcNotice
from qunfs.protocol.model.quorum import threshold
from tests.support.commands import here
from tests.support.health_views import CASES, everywhere, view_of

ROOT = Path(__file__).parents[3]
ALL = "STOP ROTATE REBUILD REPLACE RESIZE JOIN"
RULES = [
    # The verdict, the actions on server 3 that are refused at t = 1, and the codes.
    ("DOWN", ALL, "NO_SPACE TOO_FEW_DISKS"),
    ("DOWN", "", "DISKS_DISAGREE UNAVAILABLE BLOCKS_UNWRITABLE RESIZE_PAUSED"),
    ("DEGRADED", ALL, "REPLICA_DOWN REPLICA_STARTING REPLICA_REBUILDING START_UNACKNOWLEDGED DISK_FULL DATA_DAMAGED"),
    ("DEGRADED", ALL, "REGISTERS_MISSING DATA_MISSING DATA_DELETED SERVER_IN_DRILL TYPE_MISSING CLIENT_CUT_OFF"),
    ("DEGRADED", ALL, "CLOCK_WRONG LINK_BROKEN BLOCK_SERVER_DOWN BLOCK_SERVER_FAILING"),
    ("DEGRADED", "STOP ROTATE REBUILD REPLACE JOIN", "SERVER_LIES"),
    ("DEGRADED", "STOP ROTATE REBUILD REPLACE RESIZE", "BLOCKS_LOST"),
    ("DEGRADED", "ROTATE REBUILD REPLACE RESIZE", "TYPES_DIFFER"),
    ("DEGRADED", "ROTATE REPLACE", "CONFIG_OUTDATED CONFIG_FORKED"),
    ("DEGRADED", "", "BLOCK_DISK_FULL BLOCK_SPACE_LOW SNAPSHOTS_HOLD_SPACE FILES_UNREADABLE SNAPSHOTS_DAMAGED"),
    ("DEGRADED", "", "COPIES_MISSING BLOCK_SERVER_ACCUSED UPKEEP_FAILED UPKEEP_LATE SNAPSHOT_MISSED RESIZE_UNFINISHED"),
    ("DEGRADED", "", "NAMESPACE_LOST DISK_SPACE_LOW SERVER_ACCUSED FOLDER_LOST FOLDER_FULL"),
    ("DEGRADED", "", "SNAPSHOTS_HOLD_QUOTA CLIENT_GROWING CONTENTS_NOT_FETCHED CONTENTS_UNCONFIRMED"),
    ("UNKNOWN", ALL, "NAME_LOOKUP_FAILED"),
    ("UNKNOWN", "", "SCRUB_UNKNOWN NO_CONTENTS_KEY NO_CLIENT_KEYS"),
    ("HEALTHY", "ROTATE REPLACE", "CLIENT_OUTDATED"),
    ("HEALTHY", "", "CLOCK_SKEWED UPGRADE_UNFINISHED RESIZE_RUNNING MOUNT_KILLED MOUNT_WAITING UPDATES_REFUSED"),
    (
        "HEALTHY",
        "",
        "MOUNT_EXPIRED SNAPSHOT_INCONSISTENT SNAPSHOTS_EXPIRING DATA_REPAIRED NO_SNAPSHOTS UPKEEP_NEVER_RAN",
    ),
]
EXPECTED = {code: (health, refused.split()) for health, refused, codes in RULES for code in codes.split()}


@pytest.fixture(scope="module")
def made(tmp_path_factory):
    """A cluster that can have every problem, so with a schedule of snapshots and a resize."""
    directory = cluster.create(tmp_path_factory.mktemp("model") / "c", b=1, clients=1, contents="replicated").directory
    assert here("snapshot", "schedule", directory, "1h:1d")[0] == 0
    assert here("client", "quota", directory, "client-1", "--size", "1G")[0] == 0
    return resizing.begin(directory, threshold(0, 0), None)


def codes(found):
    return [one.code.name for one in found]


@pytest.mark.full
def test_a_healthy_cluster_allows_everything(made):
    view = view_of(made)
    assert (problems(view), verdict(view).health, faults_left(view)) == ([], Health.HEALTHY, 1)
    assert not any(obstacles(view, action, server) for action in Action for server in (None, 0))


@pytest.mark.full
@pytest.mark.parametrize("code", Code, ids=lambda code: code.name)
def test_every_code_against_every_action(made, code):
    view = view_of(made, **CASES[code.name])
    (health, refused) = EXPECTED[code.name]
    (problem,) = [one for one in problems(view) if one.code is code]
    assert verdict(view).health.name == health
    for server in (3, None):
        assert [action.name for action in Action if obstacles(view, action, server)] == refused
    assert faults_left(view) == (0 if "REBUILD" in refused else 1)
    if problem.server == 0:
        assert not any(obstacles(view, action, 0) for action in Action), "its own problem"


def test_snapshots_are_not_blamed_for_a_quota_that_they_do_not_hold(made):
    case = CASES["SNAPSHOTS_HOLD_QUOTA"]
    usage = case["blocks"][0]["usage"]
    only_live_files = everywhere(usage=usage._replace(bytes=usage.clients[1]))
    for change in (
        {"blocks": only_live_files | {0: {"usage": usage}}},
        {"records": PublishedRecords(True, gc=GcNotice(9))},
    ):
        assert not problems(view_of(made, **case | change))


@pytest.mark.parametrize("gc", [None, GcNotice(1 << 30)])
def test_snapshots_are_not_blamed_for_a_disk_that_they_do_not_fill(made, gc):
    view = view_of(made, **CASES["SNAPSHOTS_HOLD_SPACE"] | {"records": PublishedRecords(True, gc=gc)})
    assert codes(problems(view)) == ["BLOCK_DISK_FULL", "BLOCK_SPACE_LOW"]


@pytest.mark.parametrize(
    ("free", "used", "total", "is_low"),
    [(39, 1, 400, True), (41, 1, 400, False), (15, 1, 0, True), (2000, 1, 10**6, False), (2000, 3000, 10**6, True)],
)
def test_a_disk_is_nearly_full_by_its_size_and_that_of_the_database(made, free, used, total, is_low):
    sizes = {"bytes_free": free << 20, "bytes_used": used << 20, "bytes_total": total << 20}
    assert codes(problems(view_of(made, {0: sizes}))) == ["DISK_SPACE_LOW"] * is_low


def test_missing_disks_come_before_the_servers_that_wait_for_them(made):
    lacking = {"stage": "asking", "lacks_data": "empty"}
    view = view_of(made, everywhere(stage="asking") | {2: lacking, 3: lacking})
    found = [(one.code.name, one.server) for one in problems(view)]
    assert found[1:4] == [("TOO_FEW_DISKS", None), ("DATA_MISSING", 2), ("DATA_MISSING", 3)]
    assert found[4:] == [("REPLICA_STARTING", server) for server in (0, 1, 4, 5)]
    assert "servers 2, 3" in verdict(view).problems[0]


def test_a_server_that_is_only_down_is_no_reason_to_salvage(made):
    view = view_of(made, {2: {"stage": "asking", "lacks_data": "empty"}, 3: None})
    assert codes(problems(view)) == ["UNAVAILABLE", "DATA_MISSING", "REPLICA_DOWN"]


def test_damage_is_no_reason_to_salvage(made):
    view = view_of(made, {2: {"stage": "asking", "lacks_data": "empty"}, 3: {"damaged_objects": 1}})
    assert codes(problems(view)) == ["DATA_MISSING", "DATA_DAMAGED"]


def test_rebuilds_that_cannot_finish_point_to_salvage(made):
    view = view_of(made, {2: {"stage": "learning"}, 3: {"stage": "learning"}})
    assert [one.remedy.endswith("--salvage") for one in problems(view)] == [False, True, True, True]
    assert "--salvage" not in problems(view_of(made, **CASES["REPLICA_REBUILDING"]))[0].remedy


def test_servers_with_deleted_files_are_rebuilt_one_at_a_time(made):
    deleted = {"files_deleted": True}
    view = view_of(made, {0: deleted, 1: deleted})
    assert [action for action in Action if not obstacles(view, action, 0)] == [Action.REBUILD, Action.REPLACE]
    assert [server for server in range(6) if not obstacles(view, Action.REBUILD, server)] == [0]
    view = view_of(made, {0: {"stage": "learning"}, 1: deleted, 2: deleted})
    assert codes(obstacles(view, Action.REBUILD, 1)) == ["REPLICA_REBUILDING"]


@pytest.mark.parametrize("peers", [(2,), (1, 2), (1, 2, 3, 4, 5)], ids=len)
@pytest.mark.parametrize("own", [(), (1,), (1, 2, 3, 4, 5)], ids=len)
def test_links_to_a_server_do_not_block_its_replacement(made, peers, own):
    reports = {peer: {"unreached": [(0, "timed out")]} for peer in peers}
    view = view_of(made, reports | {0: {"unreached": [(peer, "timed out") for peer in own]}})
    assert not obstacles(view, Action.REPLACE, 0)
    assert obstacles(view, Action.REPLACE, 1)
    assert not obstacles(view_of(made, reports | {0: None}), Action.REPLACE, 0)
    staying = (Action.STOP, Action.ROTATE, Action.REBUILD)
    assert all(obstacles(view, action, 0) for action in staying), "it could not come back"


@pytest.mark.parametrize("cause", ["timed out", "Connection refused"])
def test_a_link_between_two_other_servers_blocks_a_replacement(made, cause):
    reports = everywhere(unreached=[(0, "timed out")]) | {1: {"unreached": [(0, "timed out"), (2, cause)]}}
    found = obstacles(view_of(made, reports), Action.REPLACE, 0)
    assert [(one.code, one.server) for one in found] == [(Code.LINK_BROKEN, 1)]


@pytest.mark.full
def test_faults_are_counted_by_server(tmp_path):
    made = cluster.create(tmp_path / "c", b=0, t=2, clients=1, contents="replicated")
    one = view_of(made, {0: {"room": "none", "unreached": [(1, ""), (2, "")]}}, {0: {"losses": 1}})
    assert (faults_left(one), obstacles(one, Action.REPLACE, 3)) == (1, [])
    assert obstacles(one, Action.RESIZE)
    two = view_of(made, {0: {"room": "none"}}, {1: {"losses": 1}})
    assert (faults_left(two), codes(obstacles(two, Action.REPLACE, 3))) == (0, ["DISK_FULL", "BLOCKS_LOST"])
    assert not obstacles(two, Action.REPLACE, 1)


def test_a_restart_waits_only_for_what_it_can_cure(made):
    view = view_of(made, {0: {"room": "none", "stage": "asking"}, 1: None}, {0: {"losses": 1}})
    assert codes(still_restarting(view, 0)) == ["REPLICA_STARTING"]


def test_remedies_name_the_directory_and_the_server_and_leave_paths_alone(made):
    assert problems(view_of(made, **CASES["SERVER_LIES"]))[0].remedy.endswith(f"server replace {made.directory} 0")
    assert problems(view_of(made, **CASES["MOUNT_KILLED"]))[0].remedy.endswith("'/part I'")


def test_the_manual_and_the_alerts_have_the_same_codes():
    page = (ROOT / "docs/reference/troubleshooting.md").read_text()
    rows = re.findall(r"^\| \*\*([A-Z_]+)\*\* \| (\w+) \| (.*?) ?\| .*? \|$", page, re.MULTILINE)
    assert rows == [
        (code.name, code.severity.name.lower(), ", ".join(one.name.lower() for one in code.impact)) for code in Code
    ]
    for alert in (ROOT / "qunfs/admin/deploy/monitoring/alerts.yml").read_text().split("- alert: ")[1:]:
        assert re.search(r"problem: (\w+)", alert)[1] in Code.__members__
