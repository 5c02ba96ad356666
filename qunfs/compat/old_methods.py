"""Released methods, and released forms of calls, that ``old_names.FALLBACKS`` attaches to today's code."""

from collections.abc import Iterator
from typing import TYPE_CHECKING

from qunfs.admin.resize import ResizeReadiness
from qunfs.cli import snapshot_reports
from qunfs.cluster import Cluster
from qunfs.mirror.copy_progress import CopyProgress
from qunfs.nfs.types import sattr3
from qunfs.nfsd.locks.callbacks import Callbacks
from qunfs.nfsd.locks.lost_locks import LostLocks
from qunfs.nfsd.locks.manager import LockManager
from qunfs.nfsd.locks.monitor_list import BootId, MonitorList
from qunfs.nfsd.locks.owners import AddressPair, Host, owner_of
from qunfs.nfsd.locks.shares import Shares
from qunfs.nfsd.rpc import Address, Peer
from qunfs.protocol.model.operation import Credentials
from qunfs.protocol.model.quorum import mask_of
from qunfs.snapshots.catalog import Snapshot
from qunfs.snapshots.restoring import RestoreResult
from qunfs.snapshots.taking import SnapshotResult
from qunfs.vfs.errors import StatusError
from qunfs.vfs.layer import FileLayer
from qunfs.vfs.open_file import OpenFile
from qunfs.vfs.write_errors import WriteErrors

if TYPE_CHECKING:  # The NFS server runs without FUSE.
    from qunfs.fuse_client.callers import AccessCheck


def add_host(self: MonitorList, host: Host) -> None:
    """Add a host without knowing its boot."""
    self.add(host, self.boots.get(host.link, BootId()))


def write_hosts(self: MonitorList, hosts: frozenset[Host]) -> None:
    """Replace the hosts and save the list.  Raises OSError."""
    links = {host.link for host in hosts} | {owner_of(lock).host.link for lock in self.lost}
    self.update(hosts, {link: self.boots.get(link, BootId()) for link in links}, self.lost)
    self._write()  # update() only logs a failure, and skips an unchanged list.


def hosts_with_shares(self: Shares) -> set[Host]:
    """Return the hosts that have share reservations."""
    return {owner.host for shares in self._shares.values() for owner in shares}


def hosts_with_losses(self: LostLocks) -> set[Host]:
    """Return the hosts that have lost locks."""
    return {owner_of(lock).host for lock in self.all()}


async def can_hear(self: Callbacks, address: Address) -> bool:
    """Return whether a client's rpc.statd answers."""
    return await self.state_of(AddressPair(address)) is not None


async def runs_lockd(self: Callbacks, address: Address) -> bool:
    """Return whether a client's lockd answers."""
    return bool(await self.lockd_port(AddressPair(address), 0))


async def restarted(self: Callbacks, address: Address, state: int, *, must_hear: bool = True) -> bool:  # noqa: ARG001
    """Notify a client of a restart.  A failure is always logged."""
    return await self.restarted(AddressPair(address), state)


async def can_tell(self: LockManager, host: Host) -> bool:
    """Return whether a host would hear of a restart."""
    return not self.is_advertised or host in self._monitored.hosts or await can_hear(self._callbacks, host.address)


def admit_read(self: LockManager, address: Address, uid: int, obj: int) -> None:
    """Raise StatusError if a user has lost a lock on the file."""
    self.fence(Peer(address, 0), uid, uid, obj)


def can_work(self: ResizeReadiness) -> bool:
    """Return whether both sets of servers have a quorum that is ready."""
    sets = (self.old, self.new)
    return all(one.cluster.quorums.contains_quorum(mask_of(one.those(lambda told: told.is_ready))) for one in sets)


def tell_taken(loaded: Cluster, taken: SnapshotResult, still: bool, as_json: bool) -> None:  # noqa: ARG001
    """Report a new snapshot."""
    snapshot_reports.tell_taken(loaded, taken, as_json)


def tell_restored(snapshot: Snapshot, done: RestoreResult, is_in_place: bool, as_json: bool) -> None:
    """Report a restore that was not a dry run."""
    snapshot_reports.tell_restored(snapshot, done, is_in_place, False, as_json)


def tell_dropping(going: list[Snapshot] | None, since_s: int, dry_run: bool, as_json: bool) -> None:
    """Report a drop of the newest snapshots."""
    snapshot_reports.tell_dropping(going, since_s, False, dry_run, as_json)


async def fetch(self: FileLayer, file: OpenFile, credentials: Credentials) -> None:
    """Read a file's current state from the replicas."""
    await self.contents.fetch(file, credentials)


async def know(self: FileLayer, file: OpenFile, credentials: Credentials) -> None:
    """Make sure that a file has unexpired attributes."""
    await self.contents.know(file, credentials)


async def catch_up(self: FileLayer, file: OpenFile) -> None:
    """Bring a file's contents up to date with its attributes."""
    await self.contents.catch_up(file)


async def report(self: FileLayer, file: OpenFile) -> None:
    """Commit a file's changes."""
    await self.contents.commit(file)


async def report_for_another(self: FileLayer, file: OpenFile) -> None:
    """Commit a file's changes, and leave any error to their writer."""
    await self.contents.commit_for_another(file)


async def make_durable(self: FileLayer, file: OpenFile) -> None:
    """Sync a file's contents and commit its changes."""
    await self.contents.commit(file, durable=True)


async def sync(self: FileLayer, file: OpenFile) -> None:
    """Commit a file durably.  Raises StatusError if it has lost writes that were not yet reported."""
    await self.commit(file, durable=True)
    if (status := self._errors.error_since(file.object)) is not None:
        self._errors.mark_heard(file.object, self._errors.count)
        raise StatusError(status)


async def set_with_changes(self: FileLayer, file: OpenFile, new: sattr3, credentials: Credentials) -> bool:
    """Commit a file's changes together with new attributes, or return False if they must go separately."""
    return await self.contents.commit_with(file, new, credentials)


async def recover(self: FileLayer) -> None:
    """Flag the files whose writes the last mount has lost."""
    await self.notes.take_over()


async def require_space(self: FileLayer, file: OpenFile, size: int) -> None:
    """Raise StatusError unless the block servers can take ``size`` more bytes."""
    await self.contents.prepare_write(file, size)


def outdated(self: FileLayer, obj: int) -> OpenFile | None:
    """Return an object's open file if others may have changed its contents."""
    file = self._files.find(obj)
    return file if file is not None and self.contents.may_be_outdated(file) else None


def replaced(self: WriteErrors, obj: int, start: int, end: float) -> None:
    """Clear the loss of a range that was rewritten or cut off."""
    self.make_up(obj, (start, end))


def listers(self: CopyProgress) -> Iterator[tuple[int, int]]:
    """Return each uncopied object with the bitmap of the servers that list a later version."""
    found: dict[int, int] = {}
    pending = self.pending(lambda obj, servers: bool(found.setdefault(obj, servers)))
    return ((obj, found.pop(obj)) for obj in pending)


def is_met(self: "AccessCheck", mode: int, uid: int, gid: int, who: Credentials) -> bool:
    """Return whether the credentials pass a check on an object without an ACL."""
    return self.is_met(mode, uid, gid, b"", who)


def explained(self: "AccessCheck", mode: int, uid: int, gid: int, who: Credentials) -> Credentials:
    """Return the credentials with the group that they need, for an object without an ACL."""
    return self.explained(mode, uid, gid, b"", who)


def may_serve_reads(self: object, file: object, /) -> bool:
    """Return whether the kernel may serve reads of a file from its page cache."""
    return file in getattr(self, "watched", ())
