"""A bank of a user-defined type, whose clients make transfers with the production trials and commits.

In every established state the balances add up, and are explained by the receipts of transfers that owners have sent.
"""

import math
from collections import Counter
from collections.abc import Coroutine, Sequence
from dataclasses import dataclass
from random import Random
from typing import Any, Final
from unittest.mock import patch

from qunfs.api.own_types import execution
from qunfs.api.own_types.execution import TOKEN_BYTES, CallArgument, CallOutcome, register
from qunfs.api.own_types.invocation import Invocation
from qunfs.api.own_types.values import unpacked
from qunfs.objects.own_type_ids import OWN_TYPE, id_of
from qunfs.protocol.client.state_machine import Completion
from qunfs.protocol.model.call import Call
from qunfs.protocol.model.methods import TYPE_KEY, Registry
from qunfs.protocol.model.operation import Code, Operation
from qunfs.protocol.model.packing import pack
from qunfs.protocol.replica.execution import run_query
from qunfs.protocol.store.interface import MemoryRows, Overlay
from tests.simulation.clients import CREDENTIALS, ClientNode
from tests.simulation.files import Asked, Core
from tests.simulation.oracles import Oracles, Violation
from tests.simulation.rogues import Rogue
from tests.simulation.world import ISOLATED, ROGUES, World
from tests.support.bank import OPENING, account, balances, transfer

OWNERS: Final = {"a": 1, "b": 2, "c": 1, "d": ROGUES, "e": ISOLATED}
NAMES: Final = {id_of(account.name, name): name for name in OWNERS}
BANK: Final = Registry()
for _method in (balances, transfer):
    register(BANK, _method)


@dataclass(eq=False)
class Order:
    """A transfer that a client has sent, or with an amount of 0 a reading of all balances."""

    receipt: str
    sender: int
    names: tuple[str, ...]
    amount: int
    token: bytes
    ended: float | None = None
    is_refused: bool = False

    @property
    def call(self) -> CallArgument:
        arguments = [self.amount, self.receipt] if self.amount else []
        return CallArgument(self.names, pack([arguments, {}]), self.token)


class BankOracles(Oracles):
    """The protocol's invariants, and those of the bank."""

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self.orders: dict[str, Order] = {}

    def receipts(self) -> list[str]:
        """Return the receipts of the transfers that are established."""
        return [receipt for obj in NAMES for receipt in unpacked(self.state(obj)[b"Sreceipts"])]

    def check_effects(self) -> None:
        actual = {name: unpacked(self.state(obj)[b"Sbalance"]) for obj, name in NAMES.items()}
        if sum(actual.values()) != OPENING * len(OWNERS):
            raise Violation(f"sum of balances: {actual}")
        expected = dict.fromkeys(OWNERS, OPENING)
        for receipt, times in Counter(self.receipts()).items():
            order = self.orders[receipt]
            source, *targets = order.names
            if order.sender != OWNERS[source]:
                raise Violation(f"theft: {order}")
            if order.is_refused or (times > 1 and order.sender < ROGUES):
                raise Violation(f"exactly once: {order} took effect {times} times")
            for target in targets:
                expected[source] -= times * order.amount
                expected[target] += times * order.amount
        if actual != expected:
            raise Violation(f"receipts: they explain {expected}, and not {actual}")

    def check_outcome(self, order: Order, outcome: CallOutcome | None) -> None:
        """Check what a correct client is told."""
        if outcome is None:
            raise Violation(f"answers: {order} has no outcome")
        if not order.amount:
            self.seen["balances read"] += 1
            if sum(unpacked(outcome.result)) != OPENING * len(OWNERS):
                raise Violation(f"snapshot: a client read {unpacked(outcome.result)}")
            return
        order.is_refused = bool(outcome.error)
        self.seen["transfers refused" if outcome.error else "transfers made"] += 1
        is_forbidden = order.sender != OWNERS[order.names[0]]
        if order.is_refused == (order.receipt in self.receipts()) or is_forbidden != ("Permission" in outcome.error):
            raise Violation(f"answers: {order} was told {outcome}")


class BankJournal:
    """The calls of correct clients.  The oracles check each as it ends."""

    def __init__(self, oracles: BankOracles) -> None:
        self.operations: list[Order] = []
        self.seen: Counter[str] = Counter()
        self.finish = oracles.check_effects


class Customer(ClientNode):
    """A correct client."""

    world: TransfersWorld

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self._running: dict[int, tuple[Order, Coroutine[Asked, Any, CallOutcome | None], Asked]] = {}

    def idle(self) -> bool:
        return not self._running

    def under_way(self) -> str:
        return " and ".join(str(order) for order, _, _ in self._running.values())

    def submit_random(self) -> None:
        chance = self.chance
        own = [name for name, owner in OWNERS.items() if owner == self.address.index]
        source = chance.choice(own if own and chance.random() < 0.9 else list(OWNERS))
        targets = chance.sample([name for name in OWNERS if name != source], chance.choice((1, 1, 2)))
        # A real client has one update of an object at a time.  Two with one session object would be sent as a batch.
        is_busy = any(order.amount and order.names[0] == source for order, _, _ in self._running.values())
        if self.read_only or is_busy or chance.random() < 0.15:
            self.submit(tuple(OWNERS), 0)
        else:
            self.submit((source, *targets), chance.randint(1, 20))

    def submit(self, names: tuple[str, ...], amount: int) -> None:  # type: ignore[override]
        self._operations += 1
        receipt = f"{self._name}.{self._operations}"
        order = Order(receipt, self.address.index, names, amount, self.chance.randbytes(TOKEN_BYTES))
        self.world.journal.operations.append(order)
        self.world.oracles.orders[receipt] = order
        self.world.trace(f"{self.address} begins {order}")
        invocation = Invocation(Core(), transfer if amount else balances, order.call, CREDENTIALS, self.wall_ns())
        self._go_on(order, invocation.run(), None)
        self._settle()

    def _go_on(self, order: Order, running: Coroutine[Asked, Any, CallOutcome | None], answer: Any) -> None:
        """Run a call up to its next request."""
        try:
            asked = running.send(answer)
        except StopIteration as done:
            order.ended = self.now()
            self.world.oracles.check_outcome(order, done.value)
            self.world.clock.after(self.chance.expovariate(1 / self.world.think_s), self._next)
            return
        ticket = self.ask_update(asked) if isinstance(asked, Call) else self.ask_queries(asked)
        self._running[ticket] = (order, running, asked)

    def _complete(self, completion: Completion) -> None:
        order, running, asked = self._running.pop(completion.ticket)
        self.done += 1
        if completion.error is not None:
            raise Violation(f"{self.address} was refused {order}: {completion.error}")
        if isinstance(asked, Call):
            self.world.seen["commits that became trials"] += bool(CallOutcome(*unpacked(completion.result)).pending)
        self._go_on(order, running, completion.result)


class Swindler(Rogue):
    """A malevolent client that commits the owner's trial, names an account twice, and uses others' tokens."""

    world: TransfersWorld

    def _operation_on(self, objects: tuple[int, ...]) -> Operation:
        more = (id_of(account.name, "d"), self.chance.choice(self.world.objects)) if self.chance.random() < 0.7 else ()
        return self._operation(tuple(sorted({*objects, *more})) or (self.world.objects[0],))

    def _operation(self, objects: tuple[int, ...], like: Operation | None = None) -> Operation:
        chance = self.chance
        oracles = self.world.oracles
        self._count += 1
        names = [NAMES[obj] for obj in chance.sample(objects, len(objects))]
        if chance.random() < 0.7:
            names.sort(key=lambda name: OWNERS[name] != self.address.index)
        if len(names) == 1 or chance.random() < 0.2:
            names.append(names[0])
        tokens = [order.token for order in self.world.journal.operations if order.ended is None]
        token = chance.choice([*tokens, chance.randbytes(TOKEN_BYTES)])
        order = Order(f"rogue{self.address.index}.{self._count}", self.address.index, tuple(names), 1, token)
        oracles.orders[order.receipt] = order
        now = self.world.clock.wall_ns()
        types = (OWN_TYPE,) * len(objects)
        trial = Operation(objects, types, transfer.trial, account.version, order.call.packed(), CREDENTIALS, now)
        views = {obj: Overlay(MemoryRows(), b"r", dict(oracles.state(obj))) for obj in objects}
        run = run_query(BANK.find(trial.method, trial.version), trial, views, OWNERS[names[0]])
        tried = CallOutcome(*unpacked(run.answer)) if run.code is Code.OK else CallOutcome(0)
        call = order.call._replace(expected=tried.pending, since=tried.updates, is_private=chance.random() < 0.5)
        once = (like.home, like.session, like.sequence) if like else (chance.choice(objects), chance.randbytes(16), 1)
        operation = Operation(objects, types, transfer.commit, account.version, call.packed(), CREDENTIALS, now, *once)
        self._operations.append(operation)
        return operation


class TransfersWorld(World):
    """A run that begins with five open accounts."""

    CLIENT = Customer
    ROGUE = Swindler
    oracles: BankOracles
    journal: BankJournal  # type: ignore[assignment]

    def _make_objects(self) -> None:
        self.registry = BANK
        rows = {TYPE_KEY: OWN_TYPE.encode(), b"Sbalance": pack(OPENING), b"Sreceipts": pack([])}
        self.genesis = {obj: rows | {b"Sowner": pack(OWNERS[name])} for obj, name in NAMES.items()}
        self.objects = self.ledgers = sorted(NAMES)
        self.counters = []

    def _make_oracles(self) -> None:
        self.oracles = BankOracles(self.quorums, (), self._choose_liars())
        for obj in self.objects:
            self.oracles.meet(obj, tuple(sorted(self.genesis[obj].items())))
        self.journal = BankJournal(self.oracles)

    def _make_weather(self) -> None:
        super()._make_weather()
        self.rates["rogue"] = self.chance.choice((0, 0.2, 0.8))
        self.rates["crash of client"] = self.chance.choice((0, 0.01, 0.03))

    def name_of(self, obj: int) -> str:
        return NAMES[obj]

    def run(self) -> None:
        # The limit on a method's time and the cache of slow runs use the real clock, on which no seed may depend.
        with patch.multiple(execution, limited=lambda work: work(), _SLOW_S=math.inf):
            super().run()

    def _tasks(self, chance: Random) -> Sequence[tuple[Any, ...]]:
        return [(("a", "b"), 1), (("e", "d", "c"), 1), (tuple(OWNERS), 0)]

    def _sum_up(self) -> None:
        super()._sum_up()
        made = [self.oracles.orders[receipt] for receipt in self.oracles.receipts()]
        self.seen["transfers by rogues"] += sum(order.sender >= ROGUES for order in made)
        self.seen["transfers of killed clients"] += sum(o.sender < ROGUES and o.ended is None for o in made)
