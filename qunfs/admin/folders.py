"""List the lost contents folders, keep a mount from starting in the place of one, and make the cluster forget one.

Unless contents are replicated, a file's bytes lie in a local folder of the mount that wrote them.  Each client lists
its folders in registers on the replicas, so that the loss of one can be reported on every machine.
"""

import logging
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Final

import trio

from qunfs.admin.lost_folders import KnownFolder, known_folders, loss_at, store_id_of
from qunfs.base import lookups
from qunfs.base.exception_groups import ungrouped
from qunfs.base.formatting import quoted, ways_out
from qunfs.base.steps import text_of
from qunfs.client.driver.client import QuClient
from qunfs.client.driver.registers import Registers
from qunfs.client.driver.timeouts import move_on_if_stalled
from qunfs.client.vfs.folder_record import START_TIMEOUT_S, exchange, exchange_or_log, in_thread
from qunfs.client.vfs.folder_registers import (
    change_index,
    connected,
    local_records,
    read_record,
    save_local_record,
    write_record,
)
from qunfs.cluster import Client, Cluster
from qunfs.protocol.model.errors import LocalError, QunfsError

log = logging.getLogger(__name__)

_TIMEOUT_S: Final = 10.0


async def collect(cluster: Cluster, client: str, seconds: float) -> list[KnownFolder]:
    """Return the lost folders whose records can be read in time."""
    found: list[KnownFolder] = []

    async def read(owner: Client) -> None:
        try:
            with move_on_if_stalled(seconds):
                found.extend([folder for folder in await known_folders(registers, owner) if folder.loss])
        except* QunfsError:  # The servers' problems are reported anyway.
            pass

    async with connected(cluster, client) as registers, trio.open_nursery() as nursery:
        for owner in _owners(registers):
            nursery.start_soon(read, owner)
    return sorted(found, key=lambda one: (one.record.client, one.record.host, one.path, one.store))


async def check_before_use(core: QuClient, path: Path) -> list[str]:
    """Raise LocalError if a mount or NFS server would start an empty folder in the place of a lost one.

    Call this before anything is created there.  It logs and returns warnings about the client's other folders.
    """
    cluster = core.cluster
    own, has_files = await in_thread(_look_at, path)
    survey = partial(_survey, path=path, own=own)
    if has_files:  # Another folder's disk may hang, which is no reason to refuse this one.
        known = await exchange_or_log(core, survey) or []
    else:
        known = await exchange(core, survey, START_TIMEOUT_S)
    lost = [folder for folder in known if folder.loss]
    if core.principal.rights == "rw":
        await exchange_or_log(core, partial(_publish, known=known))
    for folder in () if has_files else known:
        if (folder.is_examined or own is None) and folder.is_missing_at(cluster, path):
            option = f" --client {quoted(core.principal.name)}" if core.principal.rights == "rw" else ""
            other = "" if folder.loss else "if it is another machine's, choose another path with --contents; or else "
            raise LocalError(f"{folder}: {other}{text_of(folder.remedy(), cluster.directory)}{option}")
    lines = [f"{folder}: {text_of(folder.remedy(), cluster.directory)}" for folder in lost]
    others = [folder for folder in known if not folder.loss and folder.record.client == core.principal.name]
    if others and own is None and path == cluster.contents_directory(core.principal.name).absolute():
        lines.append(f"{path} is a new contents folder, but {others[-1]}; to read them, name it with --contents")
    for line in lines:
        log.warning("%s", line)
    return lines


def _look_at(path: Path) -> tuple[bytes | None, bool]:
    """Return the store id of the folder at a path, and whether it has content files of any format."""
    with suppress(OSError, ValueError):
        return store_id_of(path), any(lookups.glob(path, "data/??/*"))
    return None, False


async def _survey(registers: Registers, path: Path, own: bytes | None) -> list[KnownFolder]:
    """Return the client's folders, with the store ``own`` judged at ``path``.

    A new folder could also take the place of another client's.  So without ``own``, add those of this directory.
    """
    cluster = registers.cluster
    found = []
    for owner in _owners(registers):
        listed = {} if own else await in_thread(local_records, cluster, owner.name)
        if owner != registers.principal and not listed:
            continue
        for folder in await known_folders(registers, owner):
            if folder.store == own:
                loss = await in_thread(loss_at, cluster, path, folder.store)
                found.append(folder._replace(path=path, loss=loss, is_examined=True))
            else:
                found.append(folder)
    return found


async def _publish(registers: Registers, known: list[KnownFolder]) -> None:
    """Tell other machines the state of this client's folders here, also if new keys have invalidated their records."""
    client = registers.principal.name
    examined = [folder for folder in known if folder.is_examined and folder.record.client == client]
    for folder in examined:
        if folder.loss and await read_record(registers, folder.store) is None:
            await write_record(registers, folder.store, folder.record)
    await change_index(registers, client, {folder.store: folder.loss for folder in examined})


def give_up(cluster: Cluster, client: str | None, path: Path) -> list[KnownFolder]:
    """Forget the lost folders at a path, and return them.  Raises QunfsError, also if there are none."""
    if cluster.client(client).rights != "rw":
        raise LocalError(f"{cluster.client(client).name} may only read: use a --client that may write")
    if found := _forget(cluster, client, lambda folder: folder.is_missing_at(cluster, path)):
        return found
    raise LocalError(f"{path} is not a lost contents folder: give a path that qunfs status shows on this machine")


def forget_pushed(cluster: Cluster, client: str, path: Path) -> None:
    """Forget a folder whose files are all on the block servers, so that it may be deleted."""
    with suppress(QunfsError, OSError, ValueError):  # On failure, status later says how to give it up.
        store = store_id_of(path)
        _forget(cluster, client, lambda folder: folder.store == store)


def _forget(cluster: Cluster, client: str | None, is_meant: Callable[[KnownFolder], bool]) -> list[KnownFolder]:
    """Record that some folders hold no data, and return them."""

    async def work(registers: Registers) -> list[KnownFolder]:
        found = []
        for owner in _owners(registers):
            for folder in filter(is_meant, await known_folders(registers, owner)):
                record = replace(folder.record, may_hold_data=False)
                await write_record(registers, folder.store, record)
                await change_index(registers, owner.name, {}, without=folder.store)
                save_local_record(cluster, folder.store, record)
                found.append(folder)
        return found

    return _run(cluster, client, work)


def _owners(registers: Registers) -> list[Client]:
    """Return the clients whose folders the connected client deals with: all, or only itself if it is confined.

    A client that is confined to a volume can change only its own records.
    """
    if registers.principal.volume:
        return [registers.principal]
    return list(registers.cluster.clients)


def _run[T](cluster: Cluster, client: str | None, work: Callable[[Registers], Awaitable[T]]) -> T:
    async def run() -> T:
        async with connected(cluster, client) as registers:
            with move_on_if_stalled(_TIMEOUT_S):
                return await work(registers)
        raise LocalError(f"too few servers answer; {ways_out(cluster.directory)}")

    with ungrouped():
        return trio.run(run)
