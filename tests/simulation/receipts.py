"""A run on files whose clients are NFS servers, to which callers repeat their calls (docs/internals/nfs-server.md).

A call goes to another server while the first is at it, has died over it, or has answered.  All attempts carry one tag.
The model keeps receipts too, so the order that must explain all answers has each call take effect once at most.
"""

from dataclasses import dataclass, replace
from functools import partial
from random import Random
from sys import float_info
from typing import Any, Final

from qunfs.nfs.calls import parse_answer
from qunfs.objects.receipts import FIND, ONCE, TAG_BYTES
from qunfs.protocol.client.state_machine import Completion
from qunfs.protocol.model.call import Call
from tests.simulation.files import FilesClient, FilesWorld
from tests.simulation.files_journal import FILESYSTEM, FilesJournal, Procedure, TreeOracles
from tests.support.file_work import Drawn, Tree
from tests.support.linearizability import STEPS_MAX, Operation, Result, check
from tests.support.reference_model import States, filesystem

NAMING: Final = frozenset({"create", "mkdir", "symlink", "link", "remove", "rmdir", "rename"})
"""The procedures that leave receipts."""
REPEATS: Final = (0, 1, 1, 2)
AFTER_S: Final = (0.0, 0.002, 0.02, 0.2)
"""How long a caller waits at most before it repeats a call."""
LATE_S: Final = 120.0
"""No call is repeated later than this: receipts are kept for five minutes."""
LAST_REPEATS: Final = 6
AT_ONCE_MAX: Final = 3
"""A server that is at so many calls gets no repeats: the search for an order would be given up."""


@dataclass(frozen=True, slots=True)
class Tagged(Drawn):
    """A call that may be repeated."""

    tag: bytes
    first_at: float


def with_receipts(method: str, argument: Any, states: Any) -> tuple[Any, States]:
    """The reference file system beside (tag, first answer) of each call that has taken effect.

    "once" takes (tag, method, argument, what the caller was told), and "left" answers the tree.
    """
    tree, receipts = states[0] or (None, frozenset())
    if method == "left":
        return tree, states
    tag = None
    if method == "once":
        tag, method, argument, told = argument
        first = dict(receipts).get(tag)
        if first is not None and _keeper(method, argument) in tree[0]:
            return first, states
        if first is not None and told in ("NOENT", ("NOENT", 0)):  # the name was looked up, and then the directory went
            return told, states
    answer, (after,) = filesystem(method, argument, (tree,))
    return answer, ((after, receipts if tag is None or after is tree else receipts | {(tag, answer)}),)


def _keeper(method: str, argument: Any) -> int:
    """The directory that has the receipt, for as long as it is there."""
    if method == "link":
        return int(argument[1])
    return int(argument[0][0] if method == "rename" else argument[0])


class ReceiptsJournal(FilesJournal):
    """Each attempt is a procedure of its own."""

    def __init__(self, oracles: TreeOracles, tree: Tree) -> None:
        super().__init__(oracles, tree)
        self._tags: dict[str, bytes] = {}

    def begin(self, name: str, drawn: Drawn, now: float) -> Procedure:
        if isinstance(drawn, Tagged):
            earlier = [procedure for procedure in self.operations if self._tags.get(procedure.name) == drawn.tag]
            if earlier:
                self.seen[f"repeats of {'unanswered' if earlier[-1].ended is None else 'answered'} calls"] += 1
            self._tags[name] = drawn.tag
        return super().begin(name, drawn, now)

    def _search(self, history: list[Operation]) -> Result:
        """Of the attempts of a call that were never answered, the first stands for all."""
        tags = self._tags
        last = float_info.max
        history = [
            replace(o, method="once", argument=(tags[o.name], o.method, o.argument, o.answer)) if o.name in tags else o
            for o in history
        ]
        first = {(o.method, o.argument): o for o in reversed(history) if o.answered is None}
        history = [o for o in history if o.answered is not None or o.method != "once" or first["once", o.argument] is o]
        end = Operation("the end", "left", FILESYSTEM, last, None, last, self._oracles.tree())
        return check(with_receipts, [*history, end], steps_max=5 * STEPS_MAX)  # repeats make for more at once


class NfsServer(FilesClient):
    """A client process that runs the calls of others."""

    world: ReceiptsWorld

    def submit_random(self) -> None:
        drawn = self._work.draw_reading() if self.read_only else self._work.draw()
        self.submit(self.world.tagged(drawn) if drawn.method in NAMING else drawn)

    def submit(self, drawn: Drawn) -> None:  # type: ignore[override]
        if isinstance(drawn, Tagged):
            run = drawn.run
            tag = drawn.tag
            drawn = replace(drawn, run=lambda service: run(service.with_receipt(tag, self.wall_ns())))
        super().submit(drawn)

    def _complete(self, completion: Completion) -> None:
        _, _, asked = self._running[completion.ticket]
        if completion.error is None and not isinstance(asked, Call) and asked[0].method == FIND:
            self.world.seen["receipts found after a refusal"] += bool(completion.result[0].value)
        super()._complete(completion)


class ReceiptsWorld(FilesWorld):
    """Such a run."""

    CLIENT = NfsServer

    def _make_oracles(self) -> None:
        super()._make_oracles()
        self.journal = ReceiptsJournal(self.oracles, self.tree)
        self._callers = Random(f"{self.seed} callers")
        self._calls: list[Tagged] = []
        self._answers: set[bytes] = set()

    def tagged(self, drawn: Drawn) -> Tagged:
        """A new call, which its caller may go on to repeat."""
        chance = self._callers
        call = Tagged(drawn.method, drawn.argument, drawn.run, chance.randbytes(TAG_BYTES), self.clock.now)
        self._calls.append(call)
        for _ in range(chance.choice(REPEATS)):
            self.clock.after(chance.random() * chance.choice(AFTER_S), partial(self._repeat, call))
        return call

    def _repeat(self, call: Tagged) -> None:
        server = self._callers.choice([client for client in self.clients if not client.read_only])
        assert isinstance(server, NfsServer)
        if self._faults_on and server.procedures() < AT_ONCE_MAX:
            server.submit(call)

    def note(self, call: Call, answer: bytes) -> None:
        super().note(call, answer)
        if call.method.startswith(ONCE) and parse_answer(answer).ok:  # such answers have times, and differ
            self.seen["first answers given again"] += answer in self._answers
            self._answers.add(answer)

    def _conclude(self) -> None:
        """The last client is asked again as well, when all others are gone."""
        super()._conclude()
        recent = [call for call in self._calls if self.clock.now < call.first_at + LATE_S]
        calls = self._callers.sample(recent, min(LAST_REPEATS, len(recent)))
        self._complete_alone(self.clients[0], [(call,) for call in calls])
