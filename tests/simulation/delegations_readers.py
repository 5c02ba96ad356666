"""What watches over readers: an answer of the replicas lacks nothing that others had acknowledged before the query."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from qunfs.objects import REGISTRY
from qunfs.protocol.model.call import Answer, Call
from qunfs.protocol.model.history import LogicalTimestamp
from qunfs.protocol.model.lease import writes_back
from qunfs.protocol.model.operation import NO_ARGUMENT
from tests.simulation.delegations_oracles import Asked, DelegationOracles, answer_of
from tests.simulation.files_journal import FilesJournal, Procedure, TreeOracles
from tests.simulation.oracles import Violation
from tests.support.file_work import Tree
from tests.support.linearizability import Operation


@dataclass
class Sight:
    """This is what one update or one batch of queries has to see, noted when it begins."""

    client: int
    queued: list[Asked]
    """Other clients had acknowledged these updates, and the replicas lacked them."""
    versions: dict[int, LogicalTimestamp]
    """These were the newest established versions."""
    unborn: set[int]
    """The replicas had never heard of these objects, so no mark could tell of their holder."""


class ReaderOracle:
    """Compares answers with the established versions that are new enough."""

    def __init__(self, oracles: DelegationOracles) -> None:
        self._oracles: Final = oracles

    def begin(self, client: int) -> Sight:
        """Return what a call of this client has to see if it begins now."""
        oracles = self._oracles
        queued = [asked for asked in oracles.owed() if asked.client != client]
        versions = {obj: chain[-1].src for obj, chain in oracles.established.items()}
        return Sight(client, queued, versions, {obj for asked in queued for obj in asked.call.fresh})

    def check(self, sight: Sight, calls: Sequence[Call], answers: Sequence[Answer]) -> None:
        """The replicas have answered queries."""
        seen = self._oracles.seen
        for call, value in _with_followed(calls, answers):
            met = [asked for asked in sight.queued if asked.meets(call)]
            due = [asked for asked in met if not self._is_excused(sight, asked, call)]
            seen["reads of what was queued"] += bool(due)
            seen["reads past a holder"] += any(self._is_late(asked) for asked in met)
            if not all(asked.has_effect for asked in due) or not self._is_explained(sight, call, value, due):
                missed = f"{due[-1]}, which was acknowledged" if due else "an established version"
                raise Violation(f"stale: {call.method} of c{sight.client} misses {missed}")

    def may_have_missed(self, sight: Sight, calls: Sequence[Call]) -> bool:
        """Return whether calls that have ended were allowed to miss an acknowledged update."""
        return any(
            asked.meets(call) and self._is_excused(sight, asked, call) for call in calls for asked in sight.queued
        )

    def _is_explained(self, sight: Sight, call: Call, value: bytes, due: Sequence[Asked]) -> bool:
        ((obj, _),) = call.objects
        chain = [record.src for record in self._oracles.established[obj]]
        floor = max([sight.versions.get(obj, chain[0]), *[asked.version for asked in due if asked.version]])
        states = (self._oracles.states[obj, version] for version in reversed(chain) if version >= floor)
        return any(answer_of(call, {obj: dict(state)}, 0) == value for state in states)

    def _is_excused(self, sight: Sight, asked: Asked, call: Call) -> bool:
        """A reader has to wait for a dead holder too, until its time is over."""
        if not writes_back(asked.lease) or asked.is_forgotten or any(obj in sight.unborn for obj, _ in call.objects):
            return True
        return self._is_late(asked) or any(obj in self._oracles.tainted for obj, _ in asked.call.objects)

    def _is_late(self, asked: Asked) -> bool:
        return asked.was_late if asked.has_effect else self._oracles.is_past_grace(asked.lease)


def _with_followed(calls: Sequence[Call], answers: Sequence[Answer]) -> Iterator[tuple[Call, bytes]]:
    for call, answer in zip(calls, answers, strict=True):
        yield call, answer.value
        if answer.followed is not None:
            obj, kind, name = REGISTRY.find(call.method, 1).follow(answer.value)
            yield Call(name, ((obj, kind),), NO_ARGUMENT, call.credentials), answer.followed


class ReadersJournal(FilesJournal):
    """One order explains all procedures, except those that were allowed to miss an update and had no effect."""

    def __init__(self, oracles: TreeOracles, tree: Tree) -> None:
        super().__init__(oracles, tree)
        self.excused: set[Procedure] = set()
        self.effective: set[Procedure] = set()

    def history(self) -> list[Operation]:
        left_out = {procedure.name for procedure in self.excused - self.effective if procedure.ended is not None}
        return [operation for operation in super().history() if operation.name not in left_out]
