"""What was seen over many runs."""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final

from tests.simulation.crowd_adversaries import FRONTS, WAITERS
from tests.simulation.effects import EFFECTIVE, TOLD
from tests.simulation.liars import PERSONAS, VICES
from tests.simulation.runner import Outcome

SOMETIMES: Final = (
    "copy accepted",
    "joint copy accepted",
    "copy of a repairable record",
    "inline_repair",
    "adopted",
    "proof by base",
    "duplicate hit",
    "base inserted",
    "skip",
    "culled",
    "too late",
    "syncs",
    "answered",
    "repeated",
    "groups",
    "server crashes",
    "client crashes",
)
"""Rare paths: a range of some length in which one was never walked comes from too kind a simulator."""
_OF_FILES: Final = (
    "rename over another",
    "directory to another parent",
    "existing file taken",
    "told to RETRY",
    "told STALE",
    "joint record adopted",
    "procedures cut short",
)
"""Rare paths of runs on a file system, beside the others."""
_OF_DELEGATIONS: Final = (
    "chains",
    "leases recalled",
    "answers from copies compared",
    "updates overtaken",
    "updates replayed",
    "updates folded",
    "updates gathered late",
    "flushes awaited",
    "flushes for readers",
    "returns to queuing",
    "reads of what was queued",
    "reads past a holder",
    "slow holders waited for",
    "histories with write-back searched",
    "journal failures",
    "cancellations",
    "stalls",
    "suspends",
)
_OF_LOCKS: Final = (
    "locks granted",
    "locks refused",
    "locks lost",
    "locks reclaimed",
    "locks taken again in a turn",
    "reads compared",
    "writes landed",
    "writes dropped",
    "commits fenced",
    "queued updates fenced",
    "silent claims revoked",
    "offers withdrawn",
    "claims on nameless files",
    "claims of earlier runs revoked",
    "answers lost",
    "full disks",
    "outages",
    "stalls",
    "suspends",
)
_OF_OUTAGES: Final = (
    *(f"queued {kind}" for kind in ("create", "mkdir", "rename", "replace", "remove", "chmod")),
    *(f"queued {kind}" for kind in ("rewrite", "truncate", "append", "report")),
    "appends repeated",
    "conflicts reported",
    "outcomes unknown",
    "updates replayed",
    "replays after burials",
    "outages",
    "two mounts away",
    "kills during a replay",
    "pauses",
    "wrong clocks of servers",
    "inquests",
)
_OF_RECEIPTS: Final = (
    "repeats of answered calls",
    "repeats of unanswered calls",
    "first answers given again",
    "receipts found after a refusal",
)
_OF_CROWDS: Final = (
    *("rides", "riders with a new object", "groups", "client crashes", "cancellations", "ambushes"),
    *("failures after an offer", "offers refused", "offers cancelled", "answers after an offer was given up"),
    *(f"malevolent fronts: {how}" for how in FRONTS),
    *(f"malevolent waiters: {how}" for how in WAITERS),
)
_OF_DISKS: Final = ("disks lost", "disks lost beside b liars", "copies put back", "liars replaced", "taken over")
_OF_DAMAGE: Final = (
    *("rows damaged", "damage on more than t servers beside b liars", "damage_repairs", "taken over"),
    *("crashes during repairs", "repairs held up by siblings"),
)
_OF_BOOTS: Final = (
    *("waits for a disk", "swapped disks refused", "copies put back", "old disks set aside", "wrong disks passed"),
    *("incarnations begun", "incarnations begun beside b liars", "taken over"),
)
_OF_REAPING: Final = (
    "rests",
    "closings",
    "burials",
    "burials of what was missed",
    "missed removals taken",
    "learners that buried",
    "learners that closed",
    "inquests",
    "lost answers",
    "lost answers of updates that ran",
    "records that leave objects out",
    "buried_refused",
    "long absences",
    "disks lost",
)
_OF_RESIZES: Final = (
    *("hidden news", "invented news", "endless news", "no news"),
    *(f"answers of twins among the {servers}" for servers in ("old", "new")),
    *(f"burials {when}" for when in ("before the passes", "during a pass", "between passes", "at the new servers")),
    *(f"{what} at the seal" for what in ("queues", "readers that wait", "recalls", "claims")),
    "copies of several pages",
    "movers killed",
    "repairs by the mover",
    "servers never sealed",
    "server crashes",
    "disks lost",
    "client crashes",
    "requests under way at a move",
    "pauses at a move",
    "lost answers",
)
_OF_MIRRORS: Final = (
    *("hidden news", "invented news", "endless news", "no news"),
    *("false differences", "ignored holds", "silence in a hold"),
    *("patches of a copy", "patches between pages", "pages of different versions"),
    *("burials during a pass", "burials between passes"),
    *("server crashes", "disks lost", "client crashes"),
    "moments in a hold",
    "mirrors started over",
    "repairs by the mirror",
    "queues at the start",
)
_OF_VOLUMES: Final = (
    *(f"{family} updates refused" for family in ("attr", "dir", "lock", "fsck", "group", "chain")),
    *("queries refused", "queries of named versions refused", "parents withheld"),
    *("updates inside", "objects made by rogues", "top directories renamed", "rename XDEV", "link XDEV"),
    *("procedures cut short", "repairs outside", "repairs outside by correct clients", "records vouched for by liars"),
    *("connections of unknown clients", "requests of unknown clients", "reloads under load"),
    *("queries answered by stale replicas", "updates accepted by stale replicas"),
    *("updates one replica short", "updates through a repairable set"),
)
_OF_TRANSFERS: Final = (
    *("transfers made", "transfers refused", "transfers by rogues", "transfers of killed clients"),
    *("commits that became trials", "balances read"),
)
_OF_READ_LEASES: Final = ("read lease hits", "read lease recalls", "updates_delayed_by_leases", "false lease notices")
PATHS: Final = {
    "ledgers": SOMETIMES,
    "files": SOMETIMES + _OF_FILES,
    "receipts": _OF_RECEIPTS,
    "crowd": _OF_CROWDS,
    "siege": (),
    "snapshots": (),
    "disks": _OF_DISKS,
    "boots": _OF_BOOTS,
    "distant": ("runs that avoid a far server",),
    "damage": _OF_DAMAGE,
    "damage-leases": ("leased objects damaged", "damage_repairs", *_OF_READ_LEASES),
    "damage-burials": ("compressed objects damaged", "removed objects damaged", "damage_repairs", "burials"),
    "damage-distant": ("runs that avoid a far server", "damage_repairs"),
    "damage-idle": ("idle repairs", "idle repairs that wait for an update"),
    "damage-clocks": ("corrections during repairs", "repairs after an incarnation in the future"),
    "burials": _OF_REAPING,
    "delegations": _OF_DELEGATIONS,
    "read-leases": _OF_READ_LEASES,
    "locks": _OF_LOCKS,
    "outages": _OF_OUTAGES,
    "clocks": ("corrections during updates", "mtimes behind their ctime"),
    "resizes": _OF_RESIZES,
    "mirrors": _OF_MIRRORS,
    "volumes": _OF_VOLUMES,
    "transfers": _OF_TRANSFERS,
}
"""Rare paths by workload."""
_OF_LIARS: Final = (*(vice for vice in VICES if vice != "sync"), *PERSONAS)
_OF_ROGUES: Final = tuple(
    f"rogue {deed}"
    for deed in (
        "purposeful",
        "haphazard",
        "split",
        "replay",
        "adopt",
        "tamper",
        "corrupt",
        "forged copy",
        "unjustified",
        "enqueue",
    )
)
_COMMON: Final = (*_OF_LIARS, *_OF_ROGUES, "rogue impersonate", "false rows")
OF_THE_PAST: Final = (
    "own lives",
    "rumours to servers",
    "rumours to clients",
    "false lives",
    "older data",
    "no word of the past",
    "false recalls",
    "empty recalls",
    "endless recalls",
)
OF_THE_DEAD: Final = (
    "false tombstones",
    "false closings",
    "hidden closings",
    "forged closed records",
    "closings in other lives",
    "gone",
    "rogue exhume",
    "rogue remake",
    "rogue leave out",
    "rogue kill",
    "rogue renew",
)
LIES: Final = {
    "ledgers": (*_COMMON, "rogue again", "false vouching"),
    "files": _COMMON,
    "receipts": ("forge", "answer", "claim", "rogue purposeful"),
    "siege": ("forge", "stale", "mimic", "macs", "cull", "claim", "refuse", "silent", "rogue siege", "rogue enqueue"),
    "crowd": (
        *("false refusals", "false rides", "false lists"),
        *("rogue front", "rogue replay front", "rogue waiter", "rogue ambush"),
    ),
    "snapshots": ("twins",),
    "disks": (*_COMMON, *OF_THE_PAST),
    "distant": (),
    "damage": OF_THE_PAST,
    **dict.fromkeys(("damage-leases", "damage-burials", "damage-distant", "damage-idle", "damage-clocks"), ()),
    "boots": ("false lives", "no word of the past"),
    "burials": OF_THE_DEAD,
    "delegations": (
        *("forge", "answer", "claim", "hidden leases", "invented leases", "false stages"),
        *("hoarding", "another's lease", "forged passes", "late answers"),
        *("asking without end", "the holder's steps", "recalls by a reader"),
    ),
    "locks": (
        "forge",
        "answer",
        "claim",
        "breaking",
        "squatting",
        "flooding",
        "grabbing",
        "posing",
        "trespassing",
        "nagging",
    ),
    "outages": ("gone", "false tombstones", "false closings"),
    "read-leases": ("forge", "answer", "claim"),
    "clocks": (),
    "resizes": (),
    "mirrors": (),
    "volumes": ("forge", "answer", "claim", "false vouching", "rogue adopt", "rogue trespass", "rogue spy"),
    "transfers": ("forge", "answer", "claim", "rogue purposeful"),
}
"""By workload, the lies that must take effect in it.  Each lie that there is belongs to one at least."""


class Tally:
    """Sums and maxima over outcomes."""

    def __init__(self, outcomes: Iterable[Outcome] = ()) -> None:
        self.total: Counter[str] = Counter()
        """By name; those that begin with "longest" or "most" are maxima."""
        self.violations: list[Outcome] = []
        self._paths = dict.fromkeys(SOMETIMES)
        """In order; those of all workloads seen."""
        for outcome in outcomes:
            self.add(outcome)

    def include(self, seen: Mapping[str, int], workload: str) -> None:
        """Add what runs on a workload have seen."""
        total = self.total
        for name, value in seen.items():
            largest = name.startswith(("longest", "most"))
            total[name] = max(total[name], value) if largest else total[name] + value
        self._paths |= dict.fromkeys(PATHS[workload])

    def add(self, outcome: Outcome) -> None:
        """Count one more run."""
        self.include(outcome.seen, outcome.plan.workload)
        total = self.total
        total["runs"] += 1
        total["operations begun"] += outcome.operations
        total["operations completed"] += outcome.completed
        total["events"] += outcome.events
        if outcome.violation is not None:
            self.violations.append(outcome)

    def never(self) -> list[str]:
        """The rare paths that no run has walked."""
        return [name for name in self._paths if not self.total[name]]

    def vain(self, workload: str) -> list[str]:
        """The lies that should have taken effect in runs of a workload and have not, or that nobody looks for."""
        told = [name.removeprefix(TOLD) for name in self.total if name.startswith(TOLD)]
        unknown = [lie for lie in told if not any(lie in lies for lies in LIES.values())]
        return [lie for lie in (*LIES[workload], *unknown) if not self.total[EFFECTIVE + lie]]

    def lines(self) -> Iterator[str]:
        """All of it for a reader, the rare paths and the adversaries' doings apart."""
        total = self.total
        yield (
            f"{total['runs']} seeds, {len(self.violations)} violations; {total['operations begun']} operations begun, "
            f"{total['operations completed']} completed; {total['events']} events; longest history "
            f"{total['longest history']}"
        )
        yield "sometimes:"
        for name in self._paths:
            yield f"{total[name] or 'never':>12}  {name}"
        yield "lies that took effect, of those told:"
        for lie, told, effective in self.lies():
            yield f"{effective or 'none':>12}  {lie}, of {told}"
        yield "counters:"
        for name in sorted(set(total) - set(self._paths)):
            if not name.startswith((TOLD, EFFECTIVE)):
                yield f"{total[name]:>12}  {name}"

    def lies(self) -> list[tuple[str, int, int]]:
        """Each kind that was told, how often, and how often it took effect."""
        told = sorted(name.removeprefix(TOLD) for name in self.total if name.startswith(TOLD))
        return [(lie, self.total[TOLD + lie], self.total[EFFECTIVE + lie]) for lie in told]


def markdown(heads: Sequence[str], rows: Iterable[Sequence[object]]) -> Iterator[str]:
    """The lines of a table."""
    yield f"| {' | '.join(heads)} |"
    yield f"| {' | '.join('---' for _ in heads)} |"
    for row in rows:
        yield f"| {' | '.join(_cell(value) for value in row)} |"


def _cell(value: object) -> str:
    return f"{value:,}" if isinstance(value, int) else str(value).replace("|", "\\|")
