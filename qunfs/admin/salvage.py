"""Find and read the data directories of stopped servers, for ``qunfs dump --salvage``.

When too few servers are left for a quorum, their disks may still hold every acknowledged update.  This module decides
which directories count, and :mod:`qunfs.maintenance.dump.salvage` then chooses each object's version from them.

Any disk may be outdated, damaged or forged, so each is judged by two things.  Its *owner* is the server that its data
names.  Its *place* is the server's folder or the ``--data`` path in which it was found.  Both must differ for two disks
to confirm each other, or one liar could supply the disks of all lost servers.  A directory is left out if it is from
before a resize, or if its server began empty after all data was lost.

All disks of one server count as one, including data that was set aside, since the newest need not be the fullest.  A
server is *current* if one of its disks is whole, and b+1 servers know of no later start than its disks have.  Other
disks still support the versions that they hold.  Up to b damaged disks count as the liars, and a disk on which objects
were being repaired is current and damaged.

Three cases mislead these rules:

* A server whose rebuild had not finished counts as current if its earlier data is whole, however old that is.
* A disk from before a resize that lacks its marker ``sealed-for-N`` counts against b, if a liar shows versions from
  both before and after the resize.
* Disks pass as current if all of them lack that marker and date from between two resizes.  So can those of a cancelled
  resize, if no current disk is given.

Each directory is read by a child process, because a damaged database can crash or hang the code that reads it.
"""

import multiprocessing
import os
import resource
import signal
from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass, field
from multiprocessing.connection import Connection
from pathlib import Path
from typing import BinaryIO, Final

import msgpack
import trio

from qunfs.admin.salvaged_registers import RegisterRows, SalvagedRegisters, rows_on
from qunfs.base import lookups
from qunfs.base.formatting import counted, named
from qunfs.cluster import Cluster
from qunfs.maintenance.dump.copy import NamespaceCopy
from qunfs.maintenance.dump.salvage import Salvage, pieces_of
from qunfs.maintenance.dump.taking import write_copy
from qunfs.maintenance.dump.version_choice import Disk
from qunfs.maintenance.dump.writing import DumpStats
from qunfs.maintenance.resize.objects import WITNESS
from qunfs.maintenance.scan.namespace_database import printable
from qunfs.objects.genesis import genesis_rows
from qunfs.protocol.model.errors import DataLost, LocalError
from qunfs.protocol.model.quorum import QuorumSystem, mask_of
from qunfs.protocol.replica import incarnation_tracking, startup_state
from qunfs.protocol.replica.incarnation_numbering import UNKNOWN, count_of
from qunfs.protocol.replica.namespace_loss import is_pending, stored_mark
from qunfs.protocol.replica.replica_rebuild import WHOLE
from qunfs.protocol.store.interface import StoreView
from qunfs.protocol.store.object_cache import Genesis
from qunfs.server import store as stores
from qunfs.server.read_only import InUse
from qunfs.server.write_ahead_log import LOG_BYTES
from qunfs.upgrade.database import open_unconverted
from qunfs.upgrade.objects import recovered_store

_STEP_CPU_S: Final = 30.0
"""Processor time after which a reader that has made no progress is killed.  A slow disk gets 20 times as long."""
_MEMORY_BYTES: Final = 2 << 30
_EXPANSION_MAX: Final = 200
"""Maximum ratio of the bytes read to the size of the files.  Forged objects could all share one large state."""
_CACHED_VERSIONS: Final = 1_000
_RETIRED: Final = "it is from before a resize"
_AFTER_LOSS: Final = "it began empty after a loss; to use it, put loss_accepted_in = %d at the top of cluster.toml"
_UNRELATED: Final = "it has no data of the present servers, and may be from before a resize or from a cancelled one"


@dataclass(slots=True)
class StoreOrigin:
    """Whose data a store holds, and how recent it is, according to its notes (named values beside the objects).

    A start of a server is identified by a pair: its incarnation, and a count of starts.  Later starts compare higher.
    """

    owner: int | None
    """The server that the data names as its own, or None if it names none."""
    is_whole: bool
    """False if the store is empty, or its rebuild was unfinished."""
    start: tuple[int, int]
    """The owner's latest start on this data."""
    known: list[tuple[int, int]]
    """The latest start of each server that the owner had heard of."""
    is_repairing: bool = False
    """True if the store had been complete, and was fetching damaged objects again."""
    loss_mark: int = 0
    """Nonzero if the store began empty after a loss of all data: see :mod:`qunfs.protocol.replica.namespace_loss`."""


def origin_of(store: StoreView, n: int) -> StoreOrigin:
    """Read a store's notes."""
    starts = store.note(startup_state.STARTS)
    own = store.note(startup_state.OWN)
    owner = msgpack.unpackb(starts)[0] if starts else None
    if starts and not (type(owner) is int and 0 <= owner < n):
        raise DataLost("it names no server of this cluster as its owner")
    number, start, rebuilt_to = msgpack.unpackb(own)[:3] if own else (*UNKNOWN, WHOLE)
    incarnations = [
        incarnation_tracking.read_note(store, incarnation_tracking.note_name(server)) for server in range(n)
    ]
    is_repairing = rebuilt_to != WHOLE and startup_state.was_whole(store)
    is_whole = is_repairing or (rebuilt_to == WHOLE and (bool(own) or startup_state.has_objects(store)))
    known = [(one.number, count_of(one.start)) for one in incarnations]
    return StoreOrigin(owner, is_whole, (int(number), count_of(start)), known, is_repairing, stored_mark(store))


def dated(quorums: QuorumSystem, origins: Sequence[tuple[Disk, StoreOrigin]]) -> list[Disk]:
    """Return the disks, marked as current or damaged.

    No disk of a server is current if b+1 places know of a later start of that server than any of its disks has.
    """

    def is_outdated(owner: int) -> bool:
        latest = max(origin.start for disk, origin in origins if disk.owner == owner)
        knowing_later = [disk.place for disk, origin in origins if origin.known[owner] > latest]
        return quorums.exceeds_malevolent(mask_of(knowing_later))

    return [
        disk._replace(
            is_current=origin.is_whole and not is_outdated(disk.owner),
            is_damaged=disk.is_damaged or origin.is_repairing,
        )
        for disk, origin in origins
    ]


@dataclass(slots=True)
class _DisksRead:
    """The usable directories.  A disk's number is its index in ``origins`` and in ``sources``."""

    origins: list[tuple[Disk, StoreOrigin]] = field(default_factory=list)
    sources: list[tuple[Path, str]] = field(default_factory=list)
    """Each disk's directory, and its line in the report."""
    own: set[int] = field(default_factory=set)
    """The numbers of the disks that lie in the cluster's own server folders."""
    was_emptied: bool = False
    """True if some server began empty after a loss of all data that no operator has accepted."""
    notes: list[str] = field(default_factory=list)
    """The report's lines about directories that are not used, or were copied while in use."""


def salvage(
    cluster: Cluster, copies: Sequence[Path], file: BinaryIO, show: Callable[[str], None]
) -> tuple[DumpStats, list[str]]:
    """Write a dump from the cluster's data directories and from ``copies`` of others.  Raises LocalError and InUse.

    Also return the lines of a report.  The dump is marked as consistent only if it certainly lacks nothing.
    """
    with (
        closing(Salvage(cluster.quorums, _genesis_of(cluster))) as versions,
        closing(SalvagedRegisters()) as registers,
        NamespaceCopy(cluster.n) as copy,
    ):
        # Read all directories, and keep those of the present servers.
        read = _read_all(cluster, copies, versions, registers, show)
        used, is_certain = _of_present_servers(cluster, versions, [disk for disk, _ in read.origins], read.own)
        versions.retain(used, len(read.origins))
        report = list(read.notes)
        for number, (path, line) in enumerate(read.sources):
            report.append(line if number in used else f"{path} is not used: {_UNRELATED}")
        if not used:
            where = f"{cluster.server_directory(0).parent} has no data that can be read"
            raise LocalError("; ".join([*report, f"{where}: name the servers' data directories with --data"]))

        # Choose each object's version and each register's value.
        disks = dated(cluster.quorums, [read.origins[number] for number in used])
        chooser = versions.chooser(disks)
        old = {disk.owner for disk in disks} - {disk.owner for disk in disks if disk.is_current}
        report += [f"the data of server {server} is empty, outdated or not fully rebuilt" for server in sorted(old)]
        set_aside = versions.fill(copy, chooser, show)
        doubts = versions.doubts(copy)
        doubts += _add_registers(copy, cluster, registers, dict(zip(used, disks, strict=True)))
        if not chooser.is_complete:
            doubts.append("too few servers have current, undamaged data: updates may be missing; add more with --data")
        if not is_certain:
            doubts.append("the disks do not prove which resize is in effect: check that those read are current")

        written = trio.run(write_copy, copy, file, show, not doubts, cluster.key_fingerprint)
        if read.was_emptied and not (written.names or written.own_objects):  # Such a dump must not replace a good one.
            raise LocalError("; ".join([*report, "the servers have lost all files: name their old disks with --data"]))
        written.set_aside = set_aside
        return written, report + doubts


def _genesis_of(cluster: Cluster) -> Genesis:
    root = cluster.genesis
    return genesis_rows(root.uid, root.gid, root.mode, root.time_ns)


def _read_all(
    cluster: Cluster,
    copies: Sequence[Path],
    versions: Salvage,
    registers: SalvagedRegisters,
    show: Callable[[str], None],
) -> _DisksRead:
    """Read every directory into ``versions`` and ``registers``, and return whose disks they are."""
    genesis = _genesis_of(cluster)
    read = _DisksRead()
    for server, directories in _places(cluster, copies):
        place = server  # A path from --data becomes the place of the first owner that is found in it.
        for directory in directories:
            number = len(read.origins)
            if _is_retired(cluster, directory):
                read.notes.append(f"{directory} is not used: {_RETIRED}")
                continue
            origin, fault = _read(directory, genesis, cluster.n, versions, registers, number, place is not None, show)
            if origin is None:
                read.notes.append(f"{directory} is not used: {fault}")
                continue
            if is_pending(origin.loss_mark, cluster.loss_accepted_in):
                read.was_emptied = True
                if origin.is_whole:  # Its empty file system would pass for the current one, so forget its versions.
                    versions.retain(range(number), number + 1)
                    read.notes.append(f"{directory} is not used: {_AFTER_LOSS % (origin.loss_mark + 1)}")
                    continue

            owner = place if origin.owner is None else origin.owner
            assert owner is not None
            if place is None:
                place = owner
            read.origins.append((Disk(owner, place, is_damaged=bool(fault)), origin))
            read.sources.append((directory, f"{directory}, of server {owner}: {fault or 'read'}"))
            if server is not None:
                read.own.add(number)
            elif lookups.exists(directory / "unclean"):
                read.notes.append(f"{directory} was not closed: if its server was running, stop it and copy again")
    return read


def _add_registers(
    copy: NamespaceCopy, cluster: Cluster, registers: SalvagedRegisters, disks: dict[int, Disk]
) -> list[str]:
    """Add the registers of some disks to a dump, and return the doubts about them."""
    doubts = []
    if unsettled := registers.fill(copy, cluster, disks):
        doubts.append(
            f"too few disks agree on {counted(len(unsettled), 'register')}, such as {printable(unsettled[0])}"
        )
    unreadable = sorted({disk.place for number, disk in disks.items() if number in registers.unreadable})
    if cluster.quorums.exceeds_malevolent(mask_of(unreadable)):
        doubts.append(f"the registers of {named('server', unreadable)} are damaged, so some may be missing or outdated")
    return doubts


def _is_retired(cluster: Cluster, directory: Path) -> bool:
    """Return whether a database lies in the folder of a server that was sealed for a resize that has ended."""
    markers = [one for folder in directory.absolute().parents[:2] for one in lookups.glob(folder, "sealed-for-*")]
    numbers = [one.name.removeprefix("sealed-for-") for one in markers]
    return any(number.isdecimal() and int(number) <= cluster.server_set for number in numbers)


def _of_present_servers(
    cluster: Cluster, versions: Salvage, disks: Sequence[Disk], own: set[int]
) -> tuple[list[int], bool]:
    """Return the numbers of the present servers' disks, and whether that choice is certain.

    ``own`` has the numbers of the disks that were found in the cluster's own server folders.

    A resize writes every object anew, so disks from before and after it share no version.  It also increments the
    counter object WITNESS at the new servers, and the time of that update dates the resize.  The disks with the latest
    date are not always the right ones, because that resize may have been cancelled.
    """
    every = set(range(len(disks)))
    dates = [versions.updated_us(disk, WITNESS) for disk in range(len(disks))]
    if not any(dates):
        return sorted(every), cluster.server_set == 1

    def confirmed(group: set[int]) -> int:
        """Return the latest date that b+1 places confirm, or 0."""
        for date in sorted({dates[disk] for disk in group}, reverse=True):
            places = [disks[disk].place for disk in group if dates[disk] >= date]
            if cluster.quorums.exceeds_malevolent(mask_of(places)):
                return date
        return 0

    def rank(group: set[int]) -> tuple[bool, int, int, int]:
        """Prefer a group with a confirmed date, then the one in most of the cluster's own folders, then the latest."""
        folders = len({disks[disk].place for disk in group & own})
        return confirmed(group) > 0, folders, confirmed(group), max(dates[disk] for disk in group)

    # A group is a set of disks that share versions, and so belong to one set of servers.
    resized = [group for group in versions.groups(len(disks)) if any(dates[disk] for disk in group)]
    if cluster.server_set == 1:  # By cluster.toml, no resize has ended, so leave out the new servers of any.
        later = [group for group in resized if confirmed(group) and not group & own]
        return sorted(every.difference(*later) or every), not later
    used = max(resized, key=rank)
    is_own_and_latest = bool(used & own) and any(dates[disk] == max(dates) for disk in used)
    return sorted(used), len(resized) == 1 or is_own_and_latest


def _places(cluster: Cluster, copies: Sequence[Path]) -> list[tuple[int | None, list[Path]]]:
    """Return the databases in each server's folder, and then those in each ``--data`` path, with None as the server."""
    places: list[tuple[int | None, list[Path]]] = []
    seen: set[Path] = set()
    tops: list[tuple[int | None, Path]] = [(server, cluster.server_directory(server)) for server in range(cluster.n)]
    tops += [(None, copy) for copy in copies]
    for server, top in tops:
        candidates = []
        for data in (top, *sorted(lookups.glob(top, "data*"))):
            candidates += [data, *sorted(lookups.glob(data, "old*"))]  # Data that was set aside may be the fullest.
        databases = [directory for directory in candidates if os.path.isfile(directory / "data.mdb")]
        if server is None and not databases:
            raise LocalError(f"{top} has no data.mdb: give --data a copy of one server's folder or data directory")
        places.append((server, [directory for directory in databases if directory.resolve() not in seen]))
        seen.update(directory.resolve() for directory in databases)
    return places


def _read(
    directory: Path,
    genesis: Genesis,
    n: int,
    versions: Salvage,
    registers: SalvagedRegisters,
    disk: int,
    has_place: bool,
    show: Callable[[str], None],
) -> tuple[StoreOrigin | None, str]:
    """Record a directory's versions.  Return its origin, or None if it is unusable, and what is wrong with it."""
    origin = None
    fault = ""
    count = 0
    registers.forget(disk)
    receiver, sender = multiprocessing.Pipe(duplex=False)
    arguments = receiver, sender, directory, genesis, n
    child = multiprocessing.get_context("fork").Process(target=_send, args=arguments)
    child.start()
    try:
        sender.close()
        while (message := receiver.recv()) is not None:
            if isinstance(message, InUse):
                raise message
            if isinstance(message, str):
                fault = message or fault  # An empty string only shows that the reader is not stuck.
            elif isinstance(message, RegisterRows):
                registers.take(disk, message)
            elif not isinstance(message, StoreOrigin):
                versions.take(disk, message)
                if message[3] is not None:  # This is the last piece of a version.
                    count += 1
                show(f"{directory}: {count} versions read")
            elif message.owner is None and not has_place:
                return None, "it does not name its server: put it into that server's folder"
            else:
                origin = message
    except EOFError, OSError:
        fault = "it is damaged, so that reading it crashed or did not end"
    finally:
        child.kill()
        child.join()
        receiver.close()
    return origin, fault


def _send(receiver: Connection, sender: Connection, directory: Path, genesis: Genesis, n: int) -> None:
    """Send a directory's origin, versions, registers and faults, and then None.  This runs in the child process.

    Versions are sent in pieces (:data:`qunfs.maintenance.dump.salvage.Piece`), and faults as strings.
    """
    receiver.close()
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGPIPE, signal.SIGALRM):
        signal.signal(number, signal.SIG_DFL)
    for limit, most in ((resource.RLIMIT_CORE, 0), (resource.RLIMIT_DATA, _MEMORY_BYTES)):
        with suppress(ValueError):  # A lower limit is already set.
            resource.setrlimit(limit, (most, most))

    def send(message: object) -> None:
        # Each message restarts both timers, whose signals kill a reader that is stuck.
        signal.setitimer(signal.ITIMER_PROF, _STEP_CPU_S)
        signal.alarm(int(20 * _STEP_CPU_S))
        sender.send(message)

    try:
        send("")
        bytes_allowed = _EXPANSION_MAX * ((directory / "data.mdb").stat().st_blocks * 512 + LOG_BYTES)
        with open_unconverted(directory) as rows:
            rows.skip_damage(lambda: send(""))
            store = recovered_store(rows, genesis, _CACHED_VERSIONS)
            send(origin_of(store, n))
            try:
                stores.refuse_loss(directory, stores.current_boot())
            except DataLost:
                send("it may lack the last updates before its machine went down")
            if rows.lacks_rows or store.lost_ranges():
                send("some objects are damaged")
            if rows.log_damage:
                send(f"its log is damaged ({rows.log_damage})")
            for piece in pieces_of(store, lambda: send("some objects are damaged")):
                size = sum(len(key) + len(value) for key, value in piece[2])
                bytes_allowed -= size
                if bytes_allowed < 0 or size > _MEMORY_BYTES // 8:
                    raise DataLost("it is damaged, and yields far more rows than it can hold")
                send(piece)
        for register_rows in rows_on(directory):
            send(register_rows)
    except InUse as error:
        send(error)
    except Exception as error:  # Damaged data can cause any error.
        send(printable(str(error).encode(errors="replace")) or repr(error))
    send(None)
