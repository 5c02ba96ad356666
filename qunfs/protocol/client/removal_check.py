"""Detect objects that were removed long ago, and compute the answers of operations on them.

A replica has *closed* an object when its removal is established and ``bury_after`` has passed.  It later *reaps* the
object, that is, replaces it by a tombstone.  Such an object has no history left on which a request could build, so the
client must leave it out, or compute the answer itself.  See lost-data.md, "Dead objects".
"""

from collections.abc import Generator, Iterator, Sequence
from typing import Any, Final

import msgpack

from qunfs.protocol.client.context import ClientContext, Step
from qunfs.protocol.client.phase import MatchingReplies, Phase
from qunfs.protocol.model.errors import Removed
from qunfs.protocol.model.limits import DEFAULT_LIMITS
from qunfs.protocol.model.messages import HistoryQuery, HistoryReply
from qunfs.protocol.model.methods import MethodFailed, ObjectView, Registry
from qunfs.protocol.model.operation import CHAIN, GROUP, VOID, Code, Operation
from qunfs.protocol.model.packing import pack
from qunfs.protocol.model.quorum import QuorumSystem
from qunfs.protocol.model.removal import rows_of_removed

NONE_GONE: Final[frozenset[int]] = frozenset()
_ASKED_MAX: Final = DEFAULT_LIMITS.roll_entries_max


def find_gone(context: ClientContext, objects: Sequence[int]) -> Generator[Step, Any, frozenset[int]]:
    """Ask a quorum which objects were removed long ago, and return those that t+1 servers report.

    Fewer reports could all come from servers that lie or have a wrong clock.
    """
    context.counters["inquests"] += 1
    ids = tuple(sorted(set(objects)))[:_ASKED_MAX]
    gone: frozenset[int] = yield _RemovalCheck(context.quorums, context.suspicion.preference(ids[0]).to_ask, ids)
    return gone


class _RemovalCheck(Phase):
    """A phase that asks servers which of some objects were removed long ago.

    One quorum is enough: once a correct server has a tombstone for an object, every quorum shows that it is gone.
    """

    __slots__ = ("_question", "_quorums")

    def __init__(self, quorums: QuorumSystem, order: Sequence[int], ids: tuple[int, ...]) -> None:
        super().__init__("INQUEST", order, (ids,))
        self._quorums: Final = quorums
        self._question: Final = HistoryQuery(0, len(ids), ids)

    def message(self, _server: int) -> bytes:
        return self._question.pack(self.number)

    def note(self, _alike: MatchingReplies, _servers: int) -> None:
        """Do nothing, since this phase caches no histories."""

    def judge(self, final: bool) -> frozenset[int] | None:
        if not self._quorums.contains_quorum(self.replied):
            return None
        witnesses = dict.fromkeys(self._question.objects, 0)
        knowing = 0
        for matching in self.alike:
            reply = matching.reply
            if isinstance(reply, HistoryReply) and reply.known:
                knowing |= matching.servers
                for obj in reply.closed_or_reaped():
                    if obj in witnesses:
                        witnesses[obj] |= matching.servers
        gone = frozenset([obj for obj, servers in witnesses.items() if self._quorums.exceeds_faulty(servers)])
        return gone if gone or final or self._quorums.contains_quorum(knowing) else None


def update_of_removed(registry: Registry, operation: Operation) -> bytes:
    """Compute the answer of an update that never ran, and whose duplicate-request cache is on a removed object.

    Raises Removed unless the method fails on removed objects, or is a GROUP (a batch) or VOID (a no-op).
    """
    if operation.method == GROUP:
        outcomes = [outcome_on_removed(registry, member) for member in operation.members]
        return pack(
            [(int(code), answer) if code is Code.FAILED else (int(Code.GONE), b"") for code, answer in outcomes]
        )
    # A CHAIN batch stops at its first failure, and its first member uses the same removed object (``home``).
    if operation.method == CHAIN:
        return pack((0, b"", update_of_removed(registry, operation.members[0])))
    code, answer = outcome_on_removed(registry, operation)
    if code is not Code.FAILED and operation.method != VOID:
        raise Removed
    return answer


def outcome_on_removed(registry: Registry, operation: Operation) -> tuple[Code, bytes]:
    """Run a method locally as if all its objects were removed, and return its code and answer.

    The result depends on no stored state, so the replicas are not needed.
    """
    method = registry.find(operation.method, operation.version)
    if method is None:
        return Code.BAD_ARGUMENT, b""
    views: dict[int, ObjectView] = {
        obj: _RemovedObjectView(operation.types[at]) for at, obj in enumerate(operation.objects)
    }
    try:
        argument = msgpack.unpackb(operation.argument, use_list=False)
        answer = method.body(views, operation.context(argument))
    except Exception:  # As at a replica, a malformed argument can raise any exception.
        return Code.BAD_ARGUMENT, b""
    if isinstance(answer, MethodFailed):
        return Code.FAILED, answer.answer
    return Code.OK, answer


class _RemovedObjectView:
    """An ``ObjectView`` of a removed object.  Writes are discarded."""

    def __init__(self, kind: str) -> None:
        self._rows: Final = rows_of_removed(kind)

    def get(self, key: bytes) -> bytes | None:
        return self._rows.get(key)

    def put(self, key: bytes, value: bytes) -> None:
        """Discard the write."""

    def delete(self, key: bytes) -> None:
        """Ignore the deletion."""

    def scan(self, start: bytes, stop: bytes | None = None) -> Iterator[tuple[bytes, bytes]]:  # noqa: ARG002
        return iter(())
