"""Released functions that qunfs no longer has, written in terms of their successors."""

from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

import trio

from qunfs.admin.empty_start import require_may_start_empty, require_redundancy
from qunfs.admin.membership_changes import require_others
from qunfs.admin.resize import _has_switched
from qunfs.base.formatting import in_words, ways_out
from qunfs.cli.snapshot_operations import RestoreOptions, SnapshotSelection, restore, to_drop
from qunfs.cluster import Cluster, config_diff, load
from qunfs.cluster.times import parse_setting
from qunfs.driver.client import QuClient
from qunfs.health import problems, stop_safety
from qunfs.health.collect import block_servers, collect, collect_servers, new_servers
from qunfs.health.replicas import ClusterStatus, cut_off
from qunfs.health.status_queries import cluster_status
from qunfs.net.tls import TlsIdentity
from qunfs.nfs.name_cache_waits import WAIT_S
from qunfs.nfs.types import RENAME3res
from qunfs.objects.ids import is_directory
from qunfs.protocol.model.errors import LocalError
from qunfs.snapshots import tree_diff
from qunfs.snapshots.catalog import Snapshot
from qunfs.snapshots.restoring import RestoreResult

TIME_RULE: Final = 'a whole number and a unit, from "1s" to "3650d", such as "90m" or "24h"'


def seconds_of(text: object, key: str = "") -> float | None:
    """Return the seconds of a time setting, or None if it is invalid."""
    with suppress(LocalError):
        return parse_setting(key, text) if isinstance(text, str) else None
    return None


def differences(old: Cluster, new: Cluster) -> str:
    """Describe what a new cluster.toml changes."""
    return ", ".join(config_diff.changes(old, new, brief=True))


def link_complaints(status: ClusterStatus) -> Iterator[str]:
    """Return a line for each replica and cause of broken links."""
    return (problem.summary for problem in problems._of_links(status))


def silent_block_servers(loaded: Cluster, keys: TlsIdentity) -> list[int]:
    """Return the block servers that do not answer."""
    found = block_servers(loaded, keys) if loaded.replicates_contents else {}
    return [server for server, status in found.items() if not status.is_up]


def steady_status(loaded: Cluster, client: str | None = None) -> ClusterStatus:
    """Return the status.  Ask twice if a client seems cut off, since it may just have been exiting."""
    status = cluster_status(loaded, client)
    return cluster_status(loaded, client) if any(cut_off(status)) else status


def verdict(directory: Path, client: str | None, seconds: float) -> problems.Verdict:
    """Check a cluster's health.  A failure of the check itself gives UNKNOWN."""
    try:
        return problems.verdict(collect(load(directory), client, seconds, probe=True))
    except Exception as error:
        return problems.Verdict(problems.Health.UNKNOWN, in_words(error))


def require_may_discard(loaded: Cluster, server: int, force: bool) -> None:
    """Raise LocalError if a server may not give up its data."""
    require_redundancy(loaded, server)
    if force:
        require_may_start_empty(loaded, [server])
    else:
        stop_safety.require(collect_servers(loaded), stop_safety.Action.REBUILD, server)


def require_may_replace(loaded: Cluster, server: int, force: bool) -> None:
    """Raise LocalError if a server may not be replaced."""
    require_redundancy(loaded, server)
    if not force:
        require_others(loaded, server, stop_safety.Action.REPLACE)


def has_switched(cluster: Cluster, client: str | None = None) -> bool:
    """Return whether the new servers of a resize admit clients."""
    with suppress(LocalError):
        return cluster.resize is not None and (new := new_servers(cluster, client)).is_believed(new.replicas)
    return False


def in_use(cluster: Cluster, client: str | None) -> Cluster:
    """Return the set of servers that clients use."""
    return cluster.sets()[-1] if has_switched(cluster, client) else cluster


def is_closed(cluster: Cluster) -> bool:
    """Return whether every new server of a resize says that it is not open yet."""
    return _has_switched(cluster) is False


def no_quorum(core: QuClient, seconds: float) -> LocalError:
    """Return an error that says what operations wait for, and what to do."""
    reason = core.waiting(0.0) or "no answer from the replicas"
    return LocalError(f"{reason}, after {seconds:.0f} s; {ways_out(core.cluster.directory)}")


def listed_since(loaded: Cluster, client: str | None, wait: float, since_s: float) -> list[Snapshot] | None:
    """Return the snapshots from a time on, or None if they cannot be listed here."""
    return to_drop(loaded, client, wait, since_s, oldest=False)


def restore_snapshot(
    loaded: Cluster, client: str, wait: float, wanted: SnapshotSelection, to: str | None, overwrite: bool
) -> tuple[Snapshot, RestoreResult]:
    """Restore a path from a snapshot without asking."""
    return restore(
        loaded, client, wait, wanted, RestoreOptions(to, overwrite, exact=False, dry_run=False, may_ask=False)
    )


def changes(
    old: tree_diff.SubtreeCopy, new: tree_diff.SubtreeCopy, path: tree_diff.Path, tops: tree_diff.Pair
) -> Iterator[tree_diff.Change]:
    """Return the changes at and below a path."""
    return tree_diff.changes(old, new, path, tops, {})


async def outlast_belief(result: RENAME3res) -> None:
    """Wait until no mount can still have cached the old name of a renamed directory."""
    if is_directory(result.moved) or is_directory(result.replaced):
        await trio.sleep(WAIT_S)
