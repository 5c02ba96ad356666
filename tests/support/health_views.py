"""Made-up views: a healthy one, and one for each problem code.  Server 0 is the one that has the problem."""

from dataclasses import replace
from types import SimpleNamespace

from msgspec import structs

from qunfs.admin.health.replicas import ClusterStatus
from qunfs.admin.health.view import (
    BlockServerStatus,
    ClusterView,
    ProbeResult,
    PublishedRecords,
    ResizeProgress,
    ResizeStage,
)
from qunfs.admin.lost_folders import KnownFolder
from qunfs.client.vfs.folder_registers import Loss
from qunfs.host import disks
from qunfs.maintenance.snapshots.catalog import CatalogEntry
from qunfs.maintenance.upkeep.garbage_collection import GcNotice
from qunfs.maintenance.upkeep.schedule import JobRecord
from qunfs.maintenance.upkeep.scrubbing import NOTHING_FOUND
from qunfs.net import name_lookups
from qunfs.net.blocks.messages import CatalogRow, Usage

NOW = 4_000_000_000
DAY = 86400
OF_NEW_CLUSTERS = {"NO_SNAPSHOTS", "UPKEEP_NEVER_RAN"}
"""The notices of a cluster with replicated contents whose servers were merely started."""
FULL = Usage(NOW * 10**9, 0, 0, 0, 1 << 40, {})
SNAPSHOT = CatalogRow(bytes(32), 1, False, NOW * 10**9, (NOW + DAY) * 10**9)


def scrubbed(**found):
    return structs.replace(NOTHING_FOUND, **found)


def view_of(made, replicas=None, blocks=None, why=None, **fields):
    """Return a view in which only the given answers differ from healthy ones.  None stands for no answer."""
    healthy = {"file_version": made.version, "clock_ahead_s": 0.0, "uptime_s": DAY, "clients": [1]}
    healthy |= {"protocol": made.protocol, "newest_protocol": made.protocol}
    changes = [(replicas or {}).get(server, {}) for server in range(made.n)]
    status = ClusterStatus(made, [None if change is None else healthy | change for change in changes], why)
    store = BlockServerStatus(True, None, FULL._replace(free=1 << 40), 0, [SNAPSHOT])
    stores = {server: replace(store, **(blocks or {}).get(server, {})) for server in range(made.n)}
    return ClusterView(status, NOW, blocks=stores, **{"records": PublishedRecords(True), **fields})


def mount(**fields):
    healthy = {"mountpoint": "/m", "client": "client-1", "pid": 7, "file_version": 99, "contents": "/f"}
    return SimpleNamespace(**healthy | {"waiting": None, "statistics": {}, "suspects": []} | fields)


def everywhere(**change):
    return dict.fromkeys(range(16), change)


CASES = {
    "DISKS_DISAGREE": {"disks_disagree": True},
    "UNAVAILABLE": {"probe": ProbeResult("a read did not finish")},
    "NO_SPACE": {"replicas": everywhere(room="none")},
    "BLOCKS_UNWRITABLE": {"blocks": everywhere(usage=FULL)},
    "RESIZE_PAUSED": {"resize": ResizeProgress(ResizeStage.SEALED, [])},
    "TOO_FEW_DISKS": {"replicas": {2: {"stage": "learning"}, 4: {"stage": "asking", "lacks_data": "empty"}}},
    "DATA_MISSING": {"replicas": {0: {"stage": "asking", "lacks_data": "older"}}},
    "REPLICA_DOWN": {"replicas": {0: None}},
    "REGISTERS_MISSING": {"replicas": {0: {"lacks_registers": "copying"}}},
    "REPLICA_STARTING": {"replicas": {0: {"stage": "asking"}}},
    "REPLICA_REBUILDING": {"replicas": {0: {"stage": "learning"}}},
    "START_UNACKNOWLEDGED": {"replicas": {0: {"unnoted": True}}},
    "DISK_FULL": {"replicas": {0: {"room": "none"}}},
    "DISK_SPACE_LOW": {"replicas": {0: {"bytes_free": 90 << 20, "bytes_total": 1 << 30}}},
    "DATA_DELETED": {"replicas": {0: {"files_deleted": True}}},
    "DATA_DAMAGED": {"replicas": {0: {"damaged_objects": 5}}},
    "DATA_REPAIRED": {"replicas": {0: {"repairs_since_empty": 1}}},
    "NAME_LOOKUP_FAILED": {"replicas": {0: None}, "why": {0: name_lookups.PENDING}},
    "CLOCK_WRONG": {"replicas": {0: {"clock_ahead_s": 3600.0}}},
    "LINK_BROKEN": {"replicas": {0: {"unreached": [(1, "timed out")]}}},
    "TYPE_MISSING": {"replicas": everywhere(types="tally") | {0: {}}},
    "TYPES_DIFFER": {"replicas": everywhere(types="tally") | {0: {}, 1: {}}},
    "SERVER_LIES": {"mounts": [mount(suspects=[{"server": 0, "proof": True}])]},
    "SERVER_IN_DRILL": {"replicas": {0: {"drill": "die"}}},
    "SERVER_ACCUSED": {"accusations": [{"server": 0, "told_by": f"client {name}"} for name in "abc"]},
    "CONFIG_OUTDATED": {"replicas": {0: {"file_version": 1}}},
    "CONFIG_FORKED": {"replicas": {0: {"file_hash": "another"}}},
    "BLOCK_SERVER_DOWN": {"blocks": {0: {"is_up": False}}},
    "BLOCK_SERVER_FAILING": {"probe": ProbeResult(None, {0: "Input/output error"})},
    "BLOCKS_LOST": {"blocks": {0: {"losses": 1}}},
    "BLOCK_DISK_FULL": {"blocks": {0: {"usage": FULL}}},
    "BLOCK_SPACE_LOW": {"blocks": {0: {"usage": FULL}}},
    "SNAPSHOTS_HOLD_SPACE": {"blocks": {0: {"usage": FULL}}, "records": PublishedRecords(True, gc=GcNotice(1 << 40))},
    "SNAPSHOTS_HOLD_QUOTA": {
        "blocks": everywhere(usage=Usage(0, 9, 2 << 30, 1 << 40, 1 << 40, {1: 1 << 30})),
        "records": PublishedRecords(True, gc=GcNotice(9 << 30)),
    },
    "CLIENT_GROWING": {"replicas": everywhere(growth=[(1, 3, 4, 3)])},
    "CONTENTS_NOT_FETCHED": {"records": PublishedRecords(True, missing_cause="load")},
    "CONTENTS_UNCONFIRMED": {"records": PublishedRecords(True, missing_cause="unverified")},
    "FILES_UNREADABLE": {"records": PublishedRecords(True, scrubbed(lost_files=3))},
    "FOLDER_LOST": {"lost_folders": [KnownFolder(bytes(16), SimpleNamespace(described=str), "/f", Loss.GONE)]},
    "FOLDER_FULL": {"mounts": [mount(statistics={"contents folder full": 1})]},
    "SNAPSHOTS_DAMAGED": {"records": PublishedRecords(True, scrubbed(damaged_snapshots=1))},
    "COPIES_MISSING": {"records": PublishedRecords(True, scrubbed(short=1))},
    "BLOCK_SERVER_ACCUSED": {
        "records": PublishedRecords(True, scrubbed(suspects=[{"server": 0, "evidence": "malformed"}]))
    },
    "UPKEEP_FAILED": {"records": PublishedRecords(True, upkeep={"gc": JobRecord(NOW, failures=1)})},
    "UPKEEP_LATE": {"records": PublishedRecords(True, upkeep={"gc": JobRecord(NOW - 4 * DAY)})},
    "SNAPSHOT_MISSED": {"blocks": everywhere(catalog=[])},
    "UPKEEP_NEVER_RAN": {"records": PublishedRecords(True, lacks_upkeep=True)},
    "NO_SNAPSHOTS": {"replicas": everywhere(uptime_s=1), "blocks": everywhere(catalog=[])},
    "SNAPSHOTS_EXPIRING": {
        "blocks": everywhere(catalog=[SNAPSHOT._replace(at_ns=(NOW - 7200) * 10**9, until_ns=(NOW + 60) * 10**9)])
    },
    "SNAPSHOT_INCONSISTENT": {
        "inconsistent_snapshot": CatalogEntry(SNAPSHOT.at_ns, SNAPSHOT.head, SNAPSHOT.until_ns, (1,))
    },
    "NAMESPACE_LOST": {"replicas": everywhere(namespace_lost_in=1)},
    "RESIZE_UNFINISHED": {"resize": ResizeProgress(ResizeStage.SWITCHED, [])},
    "SCRUB_UNKNOWN": {"records": PublishedRecords()},
    "NO_CONTENTS_KEY": {"probe": ProbeResult(key_failure="no such file")},
    "NO_CLIENT_KEYS": {"has_client_keys": False, "records": PublishedRecords()},
    "CLIENT_OUTDATED": {"mounts": [mount(file_version=1)]},
    "CLIENT_CUT_OFF": {"replicas": {0: {"clients": []}}},
    "CLOCK_SKEWED": {"replicas": {0: {"clock_ahead_s": 60.0}}},
    "UPGRADE_UNFINISHED": {"replicas": {0: {"newest_protocol": 99}}},
    "RESIZE_RUNNING": {"resize": ResizeProgress(ResizeStage.COPYING, [2])},
    "MOUNT_KILLED": {"killed_mounts": [(mount(), "qunfs umount '/part I'")]},
    "MOUNT_WAITING": {"mounts": [mount(waiting="1 operation waiting")]},
    "MOUNT_EXPIRED": {"mounts": [mount(statistics={"snapshot expired": 1})]},
    "UPDATES_REFUSED": {"mounts": [mount(statistics={"updates refused": 2})]},
}


DOWN = {"stopped", "empty", "unreadable", "late", "power cut"}
REPORTS = {
    "deleted": {"files_deleted": True},
    "damaged": {"damaged_objects": 1},
}
FAULTS = [*sorted(DOWN), *REPORTS, "liar", "lost blocks"]


def view_with(made, faults):
    def having(*kinds):
        return sorted(server for server, fault in faults.items() if fault in kinds)

    replicas = {server: None if fault in DOWN else REPORTS.get(fault, {}) for server, fault in faults.items()}
    view = view_of(made, replicas, {server: {"losses": 1} for server in having("lost blocks")})
    view.status.why = dict.fromkeys(having(*DOWN), "Connection refused")
    view.rows = [{"server": server, "state": "running", "pid": 1} for server in range(made.n)]
    for server in having(*DOWN):
        view.rows[server] |= {"state": "not running", "pid": None}
    for server in having("empty", "late"):
        view.rows[server]["lacks_data"] = "empty"
    view.proofs = [{"server": server, "proof": True} for server in having("liar")]
    view.unreadable = dict.fromkeys(having("unreadable", "power cut"), "")
    view.only_lost_newest = dict.fromkeys(having("power cut"), True)
    view.missing_disks = {server: disks.why_missing(made, made.data_directory(0)) for server in having("late")}
    return view
