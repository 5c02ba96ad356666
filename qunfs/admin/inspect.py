"""Query each replica separately about an object.  An ordinary query would repair the state to be inspected.

This collects the data for ``qunfs inspect``, and :mod:`qunfs.cli.inspect_view` interprets it.  A *store* is the place
of a file's contents: the id of a client's contents folder, or the constant REPLICATED for the block servers.
"""

import os
import struct
from collections import defaultdict
from typing import NamedTuple

import trio

from qunfs.admin.health.replicas import cause_of
from qunfs.admin.health.status_queries import ANSWER_SECONDS_MAX
from qunfs.base.formatting import plain, ways_out
from qunfs.client.driver.client import QuClient
from qunfs.client.vfs.folder_record import record_of
from qunfs.client.vfs.folder_registers import FolderRecord
from qunfs.cluster import Client
from qunfs.cluster.credentials import credentials_of
from qunfs.nfs.calls import parse_answer
from qunfs.nfs.types import nfsstat3
from qunfs.objects.codes import NAME_MAX, REPLICATED, STORE_BYTES
from qunfs.objects.ids import ROOT, is_directory, is_valid, type_of
from qunfs.protocol.model.errors import LocalError
from qunfs.protocol.model.history import ReplicaHistory
from qunfs.protocol.model.lease import split_leases
from qunfs.protocol.model.messages import Query, QueryItem, QueryReply, QueryResult
from qunfs.protocol.model.operation import Code, Operation
from qunfs.protocol.model.packing import pack
from qunfs.protocol.model.protocol_numbers import OLDEST
from qunfs.protocol.model.quorum import QuorumSystem, mask_of


class ObjectReport(NamedTuple):
    """The replicas' unverified reports on one object, by server."""

    obj: int
    histories: dict[int, ReplicaHistory]
    answers: dict[int, bytes]
    """The object's attributes in each replica's newest version of it; empty unless it is a file system object."""
    silent: dict[int, str]
    """The reason why each remaining replica returned no history of the object."""
    store: bytes = b""
    """The store that has a file's contents, or empty if it has none or too few replicas agree."""
    folder: FolderRecord | None = None
    """The record of that store, if it is a contents folder that the cluster knows."""


async def look_at(core: QuClient, client: Client, target: int | bytes, start: int | None = None) -> ObjectReport:
    """Collect the replicas' reports on an object, given by id or by path.  Raises LocalError.

    A path begins at the object ``start``, or else at the client's root.
    """
    querier = _DirectQuerier(core, client)
    if isinstance(target, int):
        obj = target
    else:
        obj = await querier.resolve(start or core.volume or ROOT, target)
    results = await querier.ask(obj, "attr.getattr" if is_valid(obj) else None)

    why = core.why_unreached()
    silent = {server: cause_of(why.get(server)) for server in range(core.cluster.n) if server not in results}
    histories = {}
    for server, result in sorted(results.items()):
        history = result.histories[0].history
        if history is not None:
            histories[server] = history
        elif result.code is Code.GONE:
            silent[server] = "has only a tombstone: it was removed long ago"
        else:
            silent[server] = "withholds its history"
    report = ObjectReport(obj, histories, {server: results[server].answer for server in histories}, silent)
    store = _agreed_store(core.cluster.quorums, report)
    return report._replace(store=store, folder=None if store in (b"", REPLICATED) else await record_of(core, store))


def _agreed_store(quorums: QuorumSystem, report: ObjectReport) -> bytes:
    """Return the store in the newest version of a file that at least one correct replica reports."""
    stores = {server: _store_in(report.obj, answer) for server, answer in report.answers.items()}
    versions = {server: (report.histories[server].head.src, store) for server, store in stores.items()}
    for version in sorted(set(versions.values()), reverse=True):
        if quorums.exceeds_malevolent(mask_of([server for server in versions if versions[server] == version])):
            return version[1]
    return b""


def _store_in(obj: int, answer: bytes) -> bytes:
    """Return the store in one replica's answer to a GETATTR, or empty bytes."""
    try:
        attributes = parse_answer(answer).attributes(obj)
    except ValueError, TypeError, LookupError, struct.error:
        return b""
    return attributes.store if attributes and len(attributes.store) == STORE_BYTES else b""


class _DirectQuerier:
    """A sender of direct queries to replicas.  A silent replica is dropped, so it costs only one timeout per path."""

    def __init__(self, core: QuClient, client: Client) -> None:
        self._core = core
        self._credentials = credentials_of(client)
        self._servers = [server for server in range(core.cluster.n) if server not in core.why_unreached()]

    async def ask(self, obj: int, method: str | None, argument: object = None) -> dict[int, QueryResult]:
        """Query each replica for an object's history and, if ``method`` is given, for that method's answer."""
        wire = b""
        if method:
            wire = Operation((obj,), (type_of(obj),), method, OLDEST, pack(argument), self._credentials).wire
        results: dict[int, QueryResult] = {}

        async def ask_one(server: int) -> None:
            reply = await self._core.ask(server, Query((QueryItem((obj,), (b"",), wire),)), ANSWER_SECONDS_MAX)
            if isinstance(reply, QueryReply) and reply.results and reply.results[0].histories:
                results[server] = _without_leases(reply.results[0])

        async with trio.open_nursery() as nursery:
            for server in self._servers:
                nursery.start_soon(ask_one, server)
        if not results:
            raise LocalError(f"no replica answers; {ways_out(self._core.cluster.directory)}")
        self._servers = list(results)
        return results

    async def resolve(self, obj: int, path: bytes) -> int:
        """Return the id of the object at a path that begins at the directory ``obj``.  Raises LocalError."""
        walked = ""
        for name in filter(None, path.split(b"/")):
            if not is_directory(obj):
                raise LocalError(f"{walked}: not a directory (symbolic links are not followed)")
            walked += f"/{plain(os.fsdecode(name))}"
            obj = self._agreed_lookup(walked, await self.ask(obj, "dir.find", name[: NAME_MAX + 1]))
        return obj

    def _agreed_lookup(self, path: str, results: dict[int, QueryResult]) -> int:
        """Return the most common result of a lookup, provided that at least one correct replica reports it."""
        # This maps each result, an id or an error text, to the bitmap of the servers that gave it.
        votes: defaultdict[int | str, int] = defaultdict(int)
        for server, result in results.items():
            votes[_found_in(result.answer)] |= 1 << server
        winner = max(votes, key=lambda vote: (votes[vote].bit_count(), isinstance(vote, int)))
        if not self._core.cluster.quorums.exceeds_malevolent(votes[winner]):
            raise LocalError(f"{path}: too few replicas agree on what that is; inspect its directory, or give an id")
        if isinstance(winner, str):
            raise LocalError(f"{path}: {winner}")
        return winner


def _without_leases(result: QueryResult) -> QueryResult:
    """Strip the list of leases from a query's answer, ignoring any updates that the lease holders have not yet sent."""
    if result.code is not Code.DELEGATED or len(result.answer) < 2:
        return result
    return result._replace(answer=split_leases(result.answer)[2])


def _found_in(answer: bytes) -> int | str:
    """Return the id in one replica's answer to a lookup, or why there is none."""
    try:
        reply = parse_answer(answer)
        if reply.status is nfsstat3.NFS3ERR_NOENT:
            return "no such file or directory"
        if not reply.ok:
            return f"the lookup fails with {reply.status.name}"
        obj = reply.result[0]
        if type(obj) is int and is_valid(obj):
            return obj
    except ValueError, TypeError, LookupError:
        pass
    return "the replicas refuse the lookup; try another --client"
