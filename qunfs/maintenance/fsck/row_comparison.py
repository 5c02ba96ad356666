"""Compare all rows of objects between the replicas.

A quorum read hides a replica's damaged row, and does not ask every replica.  Here all of them are asked, and a replica
contradicts the others if more than b of them have other rows for the same version.
"""

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from itertools import islice
from typing import Final

import msgpack

from qunfs.base.concurrency import gather
from qunfs.maintenance.scan.histories import TIMEOUT_S, TOGETHER, Replicas
from qunfs.maintenance.scan.walk import SUPERUSER
from qunfs.objects.resize_methods import READ_NAMESPACE
from qunfs.protocol.model.lease import split_leases
from qunfs.protocol.model.messages import Query, QueryItem, QueryReply, QueryResult
from qunfs.protocol.model.operation import Code, Operation
from qunfs.protocol.model.packing import pack
from qunfs.protocol.model.protocol_numbers import OLDEST
from qunfs.protocol.model.quorum import QuorumSystem, mask_of

_SURE_TO_FIT: Final = 8
"""Number of pages that fit into one reply, however long their rows are."""

_Page = tuple[int, bytes]
"""An object, and the key at which a page of its rows starts."""


class RowComparison:
    """A comparison of the rows that ``servers`` hold.  It calls ``found`` with each object and replica that differ."""

    def __init__(
        self, replicas: Replicas, quorums: QuorumSystem, servers: Iterable[int], found: Callable[[int, int], None]
    ) -> None:
        self._replicas = replicas
        self._quorums = quorums
        self._found = found
        self.servers = set(servers)
        """The replicas that have answered every request so far."""

    async def run(self, objects: Iterator[int], on_progress: Callable[[str], None]) -> None:
        """Compare the objects, a batch at a time."""
        done = 0
        while pages := [(obj, b"") for obj in islice(objects, TOGETHER)]:
            done += len(pages)
            while pages:
                pages = await self._compare(pages)
            on_progress(f"{done:,} objects compared")

    async def _compare(self, pages: Sequence[_Page]) -> list[_Page]:
        """Compare some pages, and return the pages that follow them."""
        replies = await self._ask(pages)
        if len(pages) > _SURE_TO_FIT and any(one.code is Code.LATER for reply in replies.values() for one in reply):
            half = len(pages) // 2
            return await self._compare(pages[:half]) + await self._compare(pages[half:])
        following = []
        for place, (obj, _) in enumerate(pages):
            if stops := list(self._judge(obj, {server: reply[place] for server, reply in replies.items()})):
                following.append((obj, min(stops)))
        return following

    def _judge(self, obj: int, results: Mapping[int, QueryResult]) -> Iterator[bytes]:
        """Report the replicas whose page differs.  For each version with more rows, yield the next key."""
        versions: defaultdict[object, dict[tuple[Code, bytes], list[int]]] = defaultdict(dict)
        for server, result in results.items():
            if result.code in (Code.OK, Code.DELEGATED):
                versions[result.lts].setdefault((result.code, result.answer), []).append(server)
        for answers in versions.values():
            (code, answer), most = max(answers.items(), key=lambda item: len(item[1]))
            if self._quorums.exceeds_malevolent(mask_of(most)):
                # With b=0 every replica is believed, so a tie shows no culprit.
                for server in [server for some in answers.values() if len(some) < len(most) for server in some]:
                    self._found(obj, server)
                _, stop = msgpack.unpackb(split_leases(answer)[2] if code is Code.DELEGATED else answer)
                yield from stop[:1] if stop else ()

    async def _ask(self, pages: Sequence[_Page]) -> dict[int, Sequence[QueryResult]]:
        items = []
        replies = dict[int, Sequence[QueryResult]]()
        for obj, start in pages:
            operation = Operation((obj,), ("",), READ_NAMESPACE, OLDEST, pack((start, 0)), SUPERUSER)
            items.append(QueryItem((obj,), (b"",), operation.wire))

        async def ask(server: int) -> None:
            reply = await self._replicas.ask(server, Query(tuple(items)), TIMEOUT_S)
            results = reply.results if isinstance(reply, QueryReply) else ()
            # A replica that refuses is left out and not accused, since it may just have another cluster.toml.
            if len(results) == len(pages) and all(one.code is not Code.BAD_ARGUMENT for one in results):
                replies[server] = results

        await gather(ask, self.servers)
        self.servers = set(replies)
        return replies
