"""Queued appends that others have overtaken: each is laid over the file's present end, and stays first in the queue.

Only a refusal leads here, and the new commit is journaled and sent like any other.  So an append arrives once.
"""

import contextlib
import secrets

import trio

from qunfs.blocks.draft import Draft, Version
from qunfs.blocks.vault import Vault
from qunfs.delegation.backlog import Entry
from qunfs.driver.holder import HoldingClient
from qunfs.nfs.calls import changes_of
from qunfs.nfs.contents import CONTENTSres, new_root
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import nfsstat3, sattr3
from qunfs.objects.codes import REPLICATED
from qunfs.protocol.model.errors import OperationRefused
from qunfs.protocol.model.operation import Answer, Call, Credentials, Operation
from qunfs.protocol.model.packing import pack
from qunfs.vfs import pauses
from qunfs.vfs.errors import StatusError


async def ask_for_root(service: MetadataService, obj: int, who: Credentials) -> CONTENTSres:
    """In the owner's name if need be: a descriptor outlasts a chmod, and a writer needs the old blocks too."""
    result = await service.contents(who, obj)
    seen = result.obj_attributes
    if result.status is nfsstat3.NFS3ERR_ACCES and seen is not None:
        with contextlib.suppress(OperationRefused):  # this client may not act for the owner
            return await service.contents(Credentials(seen.uid, seen.gid), obj)
    return result


class _Ahead:
    """An update core whose calls pass the queue."""

    def __init__(self, client: HoldingClient) -> None:
        self._client = client

    async def update(self, call: Call) -> bytes:
        answer: bytes = await self._client.ahead(call)
        return answer

    async def query(self, *calls: Call) -> list[Answer]:
        return [answer for call in calls for answer in await self._client.ahead(call)]


class Repeating:
    """Of one queue."""

    def __init__(self, client: HoldingClient, vault: Vault) -> None:
        self._holder, self._vault = client.holder, vault
        self._service = MetadataService(_Ahead(client), 1, secrets.randbits)  # it makes no ids
        self._number, self._lost, self._began = -1, 0, 0.0
        """Of the entry at hand: how many attempts it had lost before the last, and when that began."""

    async def repeat(self, entry: Entry, now_ns: int) -> None:
        """Replace the first entry by one that is held for its blocks.  Raises OSError and QunfsError."""
        old, backlog = entry.member, self._holder.backlog
        self._number, self._lost = backlog.done, self._lost + 1 if self._number == backlog.done else 0
        if self._lost >= pauses.ATTEMPTS:
            raise StatusError(nfsstat3.NFS3ERR_JUKEBOX)
        attempt_s = trio.current_time() - self._began
        await pauses.after_losing(self._service, old.credentials, old.home, self._lost, attempt_s)
        self._began = trio.current_time()
        status, attributes, root = await ask_for_root(self._service, old.home, old.credentials)
        if status is not nfsstat3.NFS3_OK or attributes is None:
            raise StatusError(status)
        draft = Draft(self._vault)
        draft.begin_at(Version(root, attributes.size))
        draft.append(self._vault.seal.open(entry.appended))
        version, batch = await draft.seal()
        changes = changes_of(sattr3(size=version.size, wrote=True, store=REPLICATED))
        argument = pack((changes, None, *draft.base, *new_root(draft.more_holes, version.root, now_ns)))
        new = Operation(
            old.objects,
            old.types,
            old.method,
            old.version,
            argument,
            old.credentials,
            now_ns,
            old.home,
            lease=old.lease,
        )
        backlog.repeat(new, batch.sealed)
