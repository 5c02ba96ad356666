"""The counter job with one feature of the protocol changed (Q/U paper, section 4.3, Figure 5).

All variants run as pure Python, the unchanged protocol too, so that they are comparable.
"""

from dataclasses import dataclass, replace
from typing import Final

from qunfs.bench.cells.target import Needs, Target
from qunfs.bench.jobs.checks import require
from qunfs.bench.jobs.counter import Counter
from qunfs.bench.measure.client_loop import Order
from qunfs.bench.measure.clients import PROGRAM
from qunfs.bench.measure.meter import Meter
from qunfs.bench.rows import Case, Fault, Kind
from qunfs.host.processes import SERVE

_PATCHED: Final = "qunfs.bench.jobs.hypothetical"
VARIANTS: Final = frozendict(
    {
        "Q/U": ("nothing", "nothing"),
        "uncached OHS": ("nothing", "nothing"),
        "random quorums": ("nothing", "random-quorums"),
        "0-compute authenticators": ("zero-cost-authenticators", "zero-cost-authenticators"),
        "no authenticators": ("no-authenticators", "no-authenticators"),
    }
)
"""Map from a variant to what the replicas and the clients assume, as in :mod:`qunfs.bench.jobs.hypothetical`."""


@dataclass
class CounterVariant(Counter):
    """Increments with one feature of the protocol changed, in pure Python."""

    kinds = frozenset({Kind.QUNFS})
    faults = frozenset({Fault.HEALTHY})

    variant: str = "Q/U"

    def __post_init__(self) -> None:
        self.uncached |= self.variant == "uncached OHS"

    @property
    def case(self) -> Case:
        plain = super().case
        return replace(plain, workload="details", variant=self.variant, settings=plain.settings | {"compiled": False})

    @property
    def needs(self) -> Needs:
        module = f"{_PATCHED} {VARIANTS[self.variant][0]} {SERVE}"
        return replace(super().needs, module=module, is_temporary=True)

    def check(self) -> None:
        require(self.variant in VARIANTS, f"{self.variant!r} is not a variant: choose from {', '.join(VARIANTS)}")

    def run(self, target: Target, meter: Meter) -> None:
        # The monitor is an ordinary client, which cannot read counters from replicas with other authenticators.
        with self.started(target, f"{_PATCHED} {VARIANTS[self.variant][1]} {PROGRAM}") as (clients, _):
            timed, _ = clients.run(meter, Order(self.seconds), self.warm_up)
        timed.projected_from = "all"
