"""What watches over a crowd: the fate of each update, read from the established records and never from a client.

* An update that has failed or was refused never takes effect, and none takes effect twice.
* One that was given up never takes effect after a later update of its process on the same object.  If that one has
  failed, it made no version, and only the offer is ruled out: an ordinary attempt may still be on its way.
* By the time of either answer, no repairable set can run the offer any more.  Adversaries seldom succeed in using such
  a set, so this is checked from the messages.
* Every update runs with the rights of the client that sent it.
"""

from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field

from qunfs.protocol.model.call import Call
from qunfs.protocol.model.history import Candidate
from qunfs.protocol.model.operation import Operation
from qunfs.protocol.model.quorum import QuorumSystem, mask_of
from qunfs.protocol.replica.admission import Rights
from qunfs.protocol.replica.duplicate_requests import key_of
from tests.simulation.files_journal import TreeOracles
from tests.simulation.offers import Sent
from tests.simulation.oracles import Oracles, Violation


@dataclass(eq=False)
class Asked:
    """One update of a correct client."""

    client: int
    call: Call
    earlier: list[Asked]
    """The updates of its objects that its process had given up before it began."""
    undeclined: dict[Operation, Counter[int]] = field(default_factory=dict)
    """For each of its offers, by server, the number of copies sent less the number of calls and refusals."""
    has_effect: bool = False
    is_ruled_out: bool = False
    may_ride: bool = True

    def __str__(self) -> str:
        return f"c{self.client}'s {self.call.method} {self.call.argument!r}"


class CrowdOracles(Oracles):
    """The invariants of every run, and those of offers."""

    def __init__(self, quorums: QuorumSystem, objects: Sequence[int], malevolent: Iterable[int]) -> None:
        super().__init__(quorums, objects, malevolent)
        self.rights: dict[int, Rights] = {}
        self._asked: dict[tuple[int, str, bytes], list[Asked]] = {}

    def begin(self, client: int, call: Call, given_up: Iterable[Asked]) -> Asked:
        """Note a new update of a process that has given up some others."""
        objects = dict(call.objects)
        asked = Asked(client, call, [old for old in given_up if old.call.home in objects])
        self._asked.setdefault((client, call.method, call.argument), []).append(asked)
        return asked

    def find(self, sent: Sent) -> Asked | None:
        """Return the update that an operation belongs to, unless its client has asked for the same twice."""
        alike = self._asked.get((sent.client, sent.operation.method, sent.operation.argument), ())
        return alike[0] if len(alike) == 1 else None

    def failed(self, asked: Asked) -> None:
        """Note that an update's caller is told of a failure or refusal."""
        if asked.has_effect:
            raise Violation(f"answers: {asked} is said to have failed, and has taken effect")
        asked.is_ruled_out = True
        self._end_offers(asked)

    def answered(self, asked: Asked) -> None:
        """Note that an update's caller is told its answer."""
        for old in asked.earlier:
            self.seen["answers after an offer was given up"] += bool(old.undeclined) and old.may_ride
            self._end_offers(old)

    def _end_offers(self, asked: Asked) -> None:
        asked.may_ride = False
        for offer, copies in asked.undeclined.items():
            holders = sorted(self.malevolent.union(+copies))
            if not self._quorums.contains_repairable(mask_of(holders)) or not self._allows(asked.client, offer):
                continue
            entry = self.state(offer.home).get(key_of(asked.client, offer.session), b"")
            if int.from_bytes(entry[:8]) < offer.sequence:
                raise Violation(f"offers: {holders} can still run {asked}, and nothing has cancelled it")
            self.seen["offers cancelled"] += not asked.has_effect

    def _allows(self, client: int, operation: Operation) -> bool:
        rights = self.rights[client]
        return rights.read_write and rights.gids[0] <= operation.credentials.gid <= rights.gids[1]

    def ran(self, server: int, record: Candidate, updates: tuple[Sent, ...]) -> None:
        super().ran(server, record, updates)
        for client, operation in updates:
            if not self._allows(client, operation):
                raise Violation(f"rights: s{server} ran c{client}'s update with {operation.credentials} in {record}")

    def _establish(self, record: Candidate) -> None:
        super()._establish(record)
        riders = self.run_in.get(record.src, ())[1:]
        self.seen["most riders"] = max(self.seen["most riders"], len(riders))
        self.seen["riders with a new object"] += sum(len(rider.operation.objects) > 1 for rider in riders)
        for sent in self.effective_in(record.src):
            asked = self.find(sent)
            if asked is None:
                continue
            if asked.has_effect:
                raise Violation(f"exactly once: {asked} takes effect again in {record}")
            if asked.is_ruled_out or (sent in riders and not asked.may_ride):
                raise Violation(f"offers: {asked} takes effect in {record}, after its failure or a later update")
            asked.has_effect = True
            for old in asked.earlier:
                old.is_ruled_out = True


class CrowdTreeOracles(CrowdOracles, TreeOracles):
    """The same on a file system."""
