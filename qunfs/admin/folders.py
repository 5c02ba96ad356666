"""List the lost contents folders of all clients, and make the cluster forget a folder.

Unless contents are replicated, a file's bytes lie in a local folder of the mount that wrote them.  Each client lists
its folders in registers on the replicas, so that the loss of one can be reported on every machine.
"""

import os
from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path
from typing import Final

import trio

from qunfs.base.exception_groups import main_error
from qunfs.base.formatting import ways_out
from qunfs.client.driver.registers import Registers
from qunfs.client.driver.timeouts import move_on_if_stalled
from qunfs.client.vfs.folder_registers import change_index, connected, read_index
from qunfs.client.vfs.lost_folders import KnownFolder, known_folders, store_id_of
from qunfs.cluster import Client, Cluster
from qunfs.protocol.model.errors import LocalError, QunfsError

_TIMEOUT_S: Final = 10.0


async def collect(cluster: Cluster, client: str, seconds: float) -> list[KnownFolder]:
    """Return the lost folders whose records can be read in time."""
    found: list[KnownFolder] = []

    async def read(owner: Client) -> None:
        try:
            with move_on_if_stalled(seconds):
                found.extend(await _lost_by(registers, owner))
        except* QunfsError:  # The servers' problems are reported anyway.
            pass

    async with connected(cluster, client) as registers, trio.open_nursery() as nursery:
        for owner in _owners(registers):
            nursery.start_soon(read, owner)
    return sorted(found, key=lambda one: (one.record.client, one.record.host, one.path, one.store))


def give_up(cluster: Cluster, client: str | None, folder: Path) -> list[KnownFolder]:
    """Forget the lost folders at a path, and return them.  Raises QunfsError, also if there are none."""

    async def work(registers: Registers) -> list[KnownFolder]:
        found = []
        for owner in _owners(registers):
            if lost := [one for one in await _lost_by(registers, owner) if _is_same_place(one.path, folder)]:
                # Mapping a folder's id to None removes it from the client's list.
                await change_index(registers, owner.name, dict.fromkeys(one.store for one in lost))
                found += lost
        return found

    if cluster.client(client).rights != "rw":
        raise LocalError(f"{cluster.client(client).name} may only read: use a --client that may write")
    if found := _run(cluster, client, work):
        return found
    raise LocalError(f"{folder} is not a lost contents folder: give a path that qunfs status shows on this machine")


def forget_pushed(cluster: Cluster, client: str, folder: Path) -> None:
    """Forget a folder whose files are all on the block servers, so that it may be deleted."""

    async def work(registers: Registers) -> None:
        for owner in _owners(registers):
            await change_index(registers, owner.name, {store: None})

    with suppress(QunfsError, OSError, ValueError):  # On failure, status later says how to give it up.
        store = store_id_of(folder)
        _run(cluster, client, work)


def _owners(registers: Registers) -> list[Client]:
    """Return the clients whose folders the connected client deals with: all, or only itself if it is confined.

    A client that is confined to a volume can change only its own records.
    """
    if registers.principal.volume:
        return [registers.principal]
    return list(registers.cluster.clients)


async def _lost_by(registers: Registers, owner: Client) -> list[KnownFolder]:
    index = await read_index(registers, owner.name)
    return [folder for folder in await known_folders(registers, owner, index) if folder.loss]


def _is_same_place(path: Path, other: Path) -> bool:
    return os.path.realpath(path) == os.path.realpath(other)


def _run[T](cluster: Cluster, client: str | None, work: Callable[[Registers], Awaitable[T]]) -> T:
    async def run() -> T:
        async with connected(cluster, client) as registers:
            with move_on_if_stalled(_TIMEOUT_S):
                return await work(registers)
        raise LocalError(f"too few servers answer; {ways_out(cluster.directory)}")

    try:
        return trio.run(run)
    except BaseExceptionGroup as group:
        raise main_error(group) from None
