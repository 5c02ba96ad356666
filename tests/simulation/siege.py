"""A siege: adversaries with valid keys, clients and servers, are after one object, or two that belong together.

They go on for a thousand rounds or so, whatever correct clients do.  In liveness mode the malevolent clients stop then;
the servers do not, and a correct client is alone with them.  What all of that may cost others is in
:mod:`tests.simulation.bounds`.  A run goes on when a bound is exceeded, and names all that were.
"""

from collections.abc import Sequence
from random import Random
from typing import Final

from qunfs.protocol.client.state_machine import Completion
from qunfs.protocol.model.call import Call
from qunfs.protocol.model.history import ReplicaHistory
from tests.simulation.bounds import RECORDS_MAX, rounds_alone_max, wait_max_s
from tests.simulation.clients import ClientNode
from tests.simulation.network import Network, Weather
from tests.simulation.oracles import Violation
from tests.simulation.servers import READ_ONLY, READ_WRITE
from tests.simulation.siege_clients import Besieger
from tests.simulation.siege_servers import HONEST, Lies, Turncoat
from tests.simulation.watched import Change, HistoryChanged
from tests.simulation.world import ROGUES, World

ALONE_AFTER_S: Final = 5.0
"""In liveness mode what comes after the siege matters; in safety mode it lasts longer than anybody may wait."""
TASKS_ALONE: Final = 25
"""Each is met by another tactic."""
DELAYS_S: Final = (0.0025, 0.005, 0.01)
SKEWS: Final = (0.0, 0.01, 1.0)
"""Times the 2 s by which clocks of servers are off in other runs: who takes turns by the clock must survive that."""
RECORDS_HOPELESS: Final = 64
"""Histories that have become so long grow for ever, and ever more slowly: the run is over."""


class SiegeClient(ClientNode):
    """A correct client in a siege."""

    world: SiegeWorld

    def rounds_max(self, call: Call) -> int:
        return rounds_alone_max(self.world.quorums.b, len(call.objects))

    def _complete(self, completion: Completion) -> None:
        self.world.completed += 1
        super()._complete(completion)


class SiegeWorld(World):
    """A run that is a siege."""

    CLIENT = SiegeClient
    LIAR = Turncoat

    # ---- making it

    def _make_objects(self) -> None:
        self.ledgers = self.objects = sorted(
            self.chance.getrandbits(61) + 1 for _ in range(self.chance.choice((1, 1, 2)))
        )
        self.counters = []

    def _make_oracles(self) -> None:
        super()._make_oracles()
        self.completed = 0
        """How many operations correct clients have got done."""
        self._broken: dict[str, None] = {}
        self._common = HONEST
        self._agreed_at = -1
        self._liars_agree = self.chance.random() < 0.5

    def _how_many_liars(self) -> int:
        return self.plan.b if self.plan.malevolent is None else self.plan.malevolent

    def _make_weather(self) -> None:
        super()._make_weather()
        self.rates = dict.fromkeys(self.rates, 0.0)
        delay_s = self.chance.choice(DELAYS_S if self.quorums.n < 16 else DELAYS_S[1:])
        self.network = Network(self.clock, Random(f"{self.seed} network"), Weather(delay_s))
        self.round_trip_s = 2 * delay_s
        self._wait_max_s = wait_max_s(delay_s)
        self.think_s = 0.05

    def _make_servers(self) -> None:
        super()._make_servers()
        self._skew = self.chance.choice(SKEWS)
        for server in self.servers:
            server.skew_s *= self._skew
        self.victims = self.chance.sample(self.oracles.benign, self.quorums.b)
        self.rights |= {ROGUES: READ_WRITE, ROGUES + 1: READ_ONLY, ROGUES + 2: READ_WRITE}

    def _make_clients(self) -> None:
        super()._make_clients()
        self.rights[2] = READ_WRITE
        self.clients = [SiegeClient(self, i, 0, loops=1) for i in self._correct_clients()]
        for besieger in [Besieger(self, i) for i in self._malevolent_clients()]:
            self.clock.after(0.1, besieger.act)
        self.rogues = []

    def _correct_clients(self) -> Sequence[int]:
        return range(1, self.chance.choice((2, 2, 3)))

    def _malevolent_clients(self) -> Sequence[int]:
        return [ROGUES + i for i in self.chance.choice(((0,), (1,), (0, 1), (0, 1, 2)))]

    # ---- what its parts ask

    def agree_on(self, lies: Lies) -> Lies:
        """What a malevolent server shall say that has thought of this."""
        if not self._liars_agree:
            return lies
        if self._agreed_at != self.completed:
            self._agreed_at = self.completed
            self._common = lies
        return self._common

    def more_work(self) -> bool:
        return self._faults_on

    def committed(self, server: int, changes: Sequence[Change]) -> None:
        super().committed(server, changes)
        for change in changes:
            if isinstance(change, HistoryChanged):
                self._judge_length(change.new)

    # ---- running it

    def run(self) -> None:
        try:
            super().run()
        except Violation as violation:
            self._note(str(violation))
            self.seen.update(self.oracles.seen)
        if self._broken:
            raise Violation("; ".join(self._broken))

    def _exhausted(self) -> bool:
        if self.clock.now < (1.5 * self._wait_max_s if self.plan.mode == "safety" else ALONE_AFTER_S):
            return False
        self._judge_waits()
        return True

    def _abate(self) -> None:
        """It does not get easier."""

    def _tasks(self, chance: Random) -> Sequence[tuple[str, tuple[int, ...]]]:
        kinds = [("append", tuple(self.ledgers)), ("append", (self.ledgers[0],)), ("fetch", tuple(self.ledgers))]
        return [chance.choice(kinds) for _ in range(TASKS_ALONE)]

    # ---- the bounds

    def _judge_length(self, history: ReplicaHistory) -> None:
        records = len(history.records)
        self.seen["longest history in bytes"] = max(self.seen["longest history in bytes"], len(history.wire))
        if records > RECORDS_MAX:
            self._note(f"histories: one has more than {RECORDS_MAX} records")
        if records > RECORDS_HOPELESS:
            raise Violation(f"histories: one has {records} records, after {self.seen['siege rounds']} rounds")

    def _judge_waits(self) -> None:
        for done in self.journal.operations:
            waited = (self.clock.now if done.ended is None else done.ended) - done.began
            self.seen["longest wait in ms"] = max(self.seen["longest wait in ms"], round(1000 * waited))
            if waited > self._wait_max_s:
                skewed = f", with clocks off by up to {2 * self._skew:g} s" if self._skew else ""
                self._note(f"progress: {done.what} took or takes a correct client over {self._wait_max_s:g} s{skewed}")

    def _note(self, broken: str) -> None:
        """A rule is broken, and the run goes on."""
        self._broken[broken] = None
