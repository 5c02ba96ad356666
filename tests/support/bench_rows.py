"""Made-up rows of benchmarks."""

from msgspec import structs

from qunfs.bench.measure.summary import FIRST_LEVEL, summarize
from qunfs.bench.rows import COMMAND, FUSE, Case, Cell, Facts, Fault, Figures, Kind, Metric, Origin, Row

POSTMARK = Case(workload="postmark", operation="transaction", variant=FUSE, settings=frozendict(files=50))
COUNTER = Case(workload="counter", operation="increment")
JOB = Case(workload=COMMAND, operation="run", variant=FUSE, settings=frozendict(run="make"))
PLAIN = Cell(kind=Kind.DIRECTORY)
DRIFT = (1, 1, 3, 3, 2, 2, 1, 1, 4, 4)
"""The machine's speed in each round."""


def origin(finished="now", processors=2, **versions):
    versions = frozendict(qunfs="1", commit="a", compiled=True) | versions
    return Origin("qunfs bench", finished, frozendict(processors=processors), versions)


def level(b, fault="healthy", **more):
    return structs.replace(Cell(b=b, t=b, fault=Fault(fault), durability="sync", contents="local"), **more)


def rows(cell, *each, case=POSTMARK, first_round=1, **more):
    """Return a row for each speed or ``Figures``, in consecutive rounds."""
    more = {"origin": origin(), "facts": Facts()} | more
    figures = [one if isinstance(one, Figures) else Figures(ops_per_s=one) for one in each]
    return [Row(case=case, cell=cell, round=at, figures=one, **more) for at, one in enumerate(figures, first_round)]


def timed(cell, seconds, calls=1000, metric=None, repeat=3, case=JOB, **more):
    metric = metric and Metric("BW", *metric)
    figures = Figures(seconds=seconds, ops_per_s=1 / seconds, system_calls=calls, metric=metric)
    return rows(cell, *[figures] * repeat, case=case, **more)


def sliced(case=POSTMARK):
    """Return a comparison whose slices give b=1 half the speed, and 40% with a dead server, on a drifting machine."""
    made = [row for cell in (level(0), level(1), level(1, "dead")) for row in rows(cell, 70, case=case)]
    for first, cell, rate in ((10, level(0), 100), (10, level(1), 50), (20, level(0), 10), (20, level(1, "dead"), 4)):
        made += rows(cell, *(rate * speed for speed in DRIFT), case=case, first_round=first, is_slice=True)
    return made


def shares(made, name=FIRST_LEVEL):
    return [round(line.shares[name].ratio.value, 3) if name in line.shares else None for line in summarize(made)]
