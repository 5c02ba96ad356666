"""Correct clients under attack by Byzantine clients or servers, relative to the same clients without attackers.

Each run needs a new cluster, because servers remember who has misbehaved.  Each attack gets a new counter and new
correct clients, because it may freeze the counter for good, and the old clients may remember that.

An attacker starts with some time at the front of the queue, and with a full budget for delaying writers.  Only a run
that outlasts both shows the lasting loss.  Read the attacked counter's throughput together with the longest wait: a
server that keeps clients from taking turns saves them round trips, but makes some wait far longer.
"""

from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from functools import partial
from typing import Annotated, Final

from msgspec import Meta

from qunfs.bench.cells.target import Needs, Target
from qunfs.bench.jobs.attacked_client import CorrectClientWorkload, correct_loops
from qunfs.bench.jobs.attackers import ATTACKS, USUAL, attacking_clients, corrupt_servers, permit_attacks
from qunfs.bench.jobs.checks import counts_in, require
from qunfs.bench.jobs.protocol_job import ProtocolJob
from qunfs.bench.jobs.service_calls import Caller, callers
from qunfs.bench.measure.client_loop import Order
from qunfs.bench.measure.clients import Clients
from qunfs.bench.measure.meter import Meter
from qunfs.bench.rows import Case, Cell, Fault
from qunfs.bench.system import scratch_name
from qunfs.client.driver.client import QuClient
from qunfs.objects.ids import FIRST_COUNTER, ROOT
from qunfs.protocol.model.errors import LocalError

NONE: Final = "none"
"""The variant without attackers."""
_COUNT_MAX: Final = 16
_QUIET_DIRECTORIES: Final = 24
_ANSWER_S: Final = 2.0
"""Timeout for status requests.  Some Byzantine replicas never reply, and flooded ones reply late."""
_BASELINE_S_MAX: Final = 4.0
"""Only attacks need longer runs than this, to outlast the attacker's initial budgets."""
_SLACK_S: Final = 60.0
"""Time allowed in each attack for starting processes and polling the servers."""


@dataclass
class Attack(ProtocolJob):
    """Measure correct `clients` under `attacks` (see bench attack --list) by `attackers`.  Spaces separate several."""

    faults = frozenset({Fault.HEALTHY})

    attacks: str = ""
    """Empty for all that misbehave continuously."""
    attackers: str = "1"
    """Numbers of Byzantine clients.  Attacks by servers use b."""
    clients: Annotated[int, Meta(ge=1, le=_COUNT_MAX)] = 2
    seconds: Annotated[float, Meta(gt=0, le=60)] = 2.0

    @property
    def _counts(self) -> list[int]:
        return counts_in(self.attackers, "attackers", _COUNT_MAX)

    @property
    def case(self) -> Case:
        return Case(workload="attack", operation="increment", baseline=NONE)

    @property
    def needs(self) -> Needs:
        """The clients are the monitor, the correct ones, the attackers that may write, and those that may not."""
        return Needs(clients=1 + self.clients + 2 * self._counts[-1], is_used_up=True)

    def suits(self, cell: Cell) -> bool:
        return super().suits(cell) and cell.b != 0

    def check(self) -> None:
        for name in set(self.attacks.split()) - ATTACKS.keys():
            raise LocalError(f"{name!r} is not an attack; choose from: {', '.join(ATTACKS)}")
        counts_in(self.attackers, "attackers", _COUNT_MAX)

    def plan(self, b: int) -> list[tuple[str, int]]:
        """Return the attacks with their numbers of attackers.  Servers come last, since they stay Byzantine."""
        names = dict.fromkeys(self.attacks.split() or USUAL)
        by_clients = [(name, count) for name in names if not ATTACKS[name].by_servers for count in self._counts]
        return [(NONE, 0), *by_clients, *((name, b) for name in names if ATTACKS[name].by_servers)]

    def times(self, attack: str) -> tuple[float, float]:
        """Return the seconds of a workload's warm-up, and of its run."""
        if attack != NONE:
            return self.seconds / 4, self.seconds
        # Newly started replicas are slower, and every share depends on this run.
        seconds = min(self.seconds, _BASELINE_S_MAX)
        return 1.5 * seconds, 3 * seconds

    def run(self, target: Target, meter: Meter) -> None:
        require(not target.cell.hosts, "attacks stay on this machine; leave out --hosts")
        system = target.system
        n = system.cluster.n

        async def make_quiet(core: QuClient) -> list[int]:
            return [await Caller(core, n).mkdir(ROOT, scratch_name()) for _ in range(_QUIET_DIRECTORIES)]

        permit_attacks(system, readers=system.clients[-self._counts[-1] :])
        quiet = target.servers.run(make_quiet)
        target.servers.answer_seconds_max = _ANSWER_S
        plan = self.plan(system.cluster.b)
        for number, (attack, count) in enumerate(plan, 1):
            # Multiples of n make clients ask the first servers, which are those that may lie.
            counter = (FIRST_COUNTER // n + number * (1 + self.clients)) * n
            warm_up, seconds = self.times(attack)
            with self._under_attack(target, attack, count, counter, quiet) as clients:
                for work in CorrectClientWorkload:
                    meter.progress(f"{number} of {len(plan)}: {attack}, attackers: {count}, {work}")
                    clients.untimed(Order(warm_up, loops=work.warm_up, cuts=True))
                    clients.run(meter, Order(seconds, loops=work, cuts=True), case=self._case(attack, count, work))

    def _case(self, attack: str, attackers: int, work: CorrectClientWorkload) -> Case:
        clients = 1 if work in (CorrectClientWorkload.FILES, CorrectClientWorkload.QUIET) else self.clients
        return replace(
            self.case,
            operation="transaction" if work is CorrectClientWorkload.FILES else "increment",
            variant=attack,
            clients=clients,
            processes=clients,
            settings=frozendict(work=str(work), attackers=attackers),
        )

    @contextmanager
    def _under_attack(
        self, target: Target, attack: str, count: int, counter: int, quiet: Sequence[int]
    ) -> Iterator[Clients]:
        """Start new correct clients, let them use their objects once, and then begin the attack."""
        system = target.system
        kind = ATTACKS.get(attack)
        begun = target.scratch / f"begun-{counter}"
        if kind and kind.by_servers:
            corrupt_servers(system, kind, begun)
            target.servers.ask()  # This waits until the restarted servers are reachable.
        each = [
            partial(correct_loops, counter, counter + rank * system.cluster.n, quiet if rank == 1 else ())
            for rank in range(1, 1 + self.clients)
        ]
        with callers(target, *each) as clients, ExitStack() as stack:
            begun.touch()
            if kind and not kind.by_servers:
                names = system.clients[-count:] if kind.by_readers else system.clients[1 + self.clients :][:count]
                seconds_max = len(CorrectClientWorkload) * sum(self.times(attack)) + _SLACK_S
                stack.enter_context(attacking_clients(system, kind, names, counter, quiet, seconds_max))
            yield clients
