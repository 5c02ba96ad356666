"""Command-line options shared by the benchmarks, and parsers for their values."""

from collections.abc import Sequence
from enum import StrEnum
from pathlib import Path
from typing import Annotated, Final

import typer

from qunfs.cli.init import Contents
from qunfs.cli.options import Durability, duration_option, original_directory

FAULTS_MAX: Final = 20
"""Maximum number b of tolerated Byzantine servers.  Its 101 replicas are more than one machine can usefully run."""
CLIENTS_MAX: Final = 1024
FILES_MAX: Final = 2**31 - 1
"""Maximum number of files or transactions, because PostMark stores them in a C int."""


class CounterOperation(StrEnum):
    """The operation that the counter benchmarks' clients repeat."""

    INCREMENT = "increment"
    FETCH = "fetch"


class Numbers(tuple[int, ...]):
    """A sorted list of integers, written like ``3``, ``0-5`` or ``1,4,16``."""

    __slots__ = ()

    def __str__(self) -> str:
        if len(self) > 2 and self[-1] - self[0] == len(self) - 1:
            return f"{self[0]}-{self[-1]}"
        return ",".join(map(str, self))


def numbers(text: str, least: int, most: int) -> Numbers:
    """Parse a list of integers and ranges between ``least`` and ``most``.  Raises typer.BadParameter."""
    values: set[int] = set()
    for part in text.split(","):
        first, dash, last = part.strip().partition("-")
        if not first.isdecimal() or (dash and not last.isdecimal()):
            raise typer.BadParameter(f"{text!r}: give numbers such as 1, 0-5 or 0,2")
        low = int(first)
        high = int(last or first)
        if not least <= low <= high <= most:
            raise typer.BadParameter(f"{text!r}: give numbers from {least} to {most}, the smaller one first")
        values.update(range(low, high + 1))
    return Numbers(sorted(values))


def faults(text: str) -> Numbers:
    """Parse a list of fault levels, each a number b of Byzantine servers to tolerate."""
    return numbers(str(text), 0, FAULTS_MAX)


def client_counts(text: str) -> Numbers:
    """Parse a list of client counts."""
    return numbers(str(text), 1, CLIENTS_MAX)


def chosen(text: str | None, known: Sequence[str], kind: str) -> Sequence[str]:
    """Parse a comma-separated list of ``known`` names, or return them all for None.  Raises typer.BadParameter."""
    names = known if text is None else [name.strip() for name in text.split(",")]
    for name in names:
        if name not in known:
            raise typer.BadParameter(f"{name!r} is not a {kind}: choose from {', '.join(known)}")
    return names


def given_of(context: typer.Context, names: Sequence[str]) -> list[str]:
    """Return the flags, such as ``--faults``, of those named parameters that the user set explicitly."""
    flags = {option.name: option.opts[0] for option in context.command.params}
    sources = {name: context.get_parameter_source(name) for name in names if name in flags}
    return [flags[name] for name, source in sources.items() if source is not None and source.name != "DEFAULT"]


ONE_AND_MANY: Final = Numbers([1, 16])
ONE_FAULT: Final = Numbers([1])
ONE_TO_PEAK: Final = Numbers([1, 4, 16])

FaultsOption = Annotated[
    Numbers,
    typer.Option(
        "--faults", "-b", parser=faults, metavar="B", help="Lying servers to tolerate, such as 1 or 0-5 or 0,2."
    ),
]
OneLevelOption = Annotated[
    int, typer.Option("--faults", "-b", min=0, max=FAULTS_MAX, metavar="B", help="Lying servers to tolerate.")
]
ClientsOption = Annotated[
    Numbers,
    typer.Option("--clients", parser=client_counts, metavar="K", help="Concurrent clients: 1, or a list like 1,4,16."),
]
CountOption = Annotated[int, typer.Option(min=10, max=100_000, metavar="N", help="Calls of each procedure.")]
FilesOption = Annotated[int, typer.Option(min=1, max=FILES_MAX, metavar="N", help="Files that PostMark starts with.")]
SecondsOption = Annotated[
    float, duration_option(min=0.2, max=3600.0, metavar="S", help="Length of each measured run, without its warm-up.")
]
WarmUpOption = Annotated[
    float,
    duration_option("--warm-up", min=0.0, max=600.0, metavar="S", help="Unmeasured warm-up time before each run."),
]
RepeatOption = Annotated[int, typer.Option(min=1, max=100, metavar="R", help="Number of runs; medians are reported.")]
AttemptsOption = Annotated[
    int,
    typer.Option(
        min=1, max=20, metavar="N", help="Maximum attempts per run if other programs use over 5 % of the CPUs."
    ),
]
AlsoOption = Annotated[
    list[str] | None,
    typer.Option("--also", metavar="OPTS", help="Also measure a mount with -o OPTS; may be given several times."),
]
MountOption = Annotated[
    list[str] | None, typer.Option("-o", metavar="OPTS", help="Options for the mounts, such as writeback.")
]
MountsOption = Annotated[
    int, typer.Option("--mounts", min=1, max=64, metavar="N", help="Run the job on N mounts at once, each a client.")
]
TimeoutOption = Annotated[
    float,
    duration_option(min=0.0, max=86400.0, metavar="S", help="How long the kernel may cache attributes and names."),
]
PlaceOption = Annotated[
    Path | None,
    typer.Option(
        "--in", metavar="PATH", help="Where the temporary cluster goes; $TMPDIR, or /tmp or /var/tmp on a disk."
    ),
]
ClusterOption = Annotated[
    Path | None,
    typer.Option(
        "--cluster",
        parser=Path,
        callback=original_directory,
        metavar="DIR",
        help="Measure this running cluster instead of a temporary one.",
    ),
]
ClientOption = Annotated[
    str | None,
    typer.Option("--client", metavar="NAME", help="Client to use with --cluster; by default the first free one."),
]
NoPredictionOption = Annotated[bool, typer.Option("--no-prediction", help="Has no effect: qunfs only measures.")]
JsonOption = Annotated[
    str | None, typer.Option("--json", metavar="FILE", help="Write the result as JSON; - is standard output.")
]
PlotOption = Annotated[
    Path | None, typer.Option("--plot", metavar="DIR", help="Draw plots there, as PNG and SVG (needs matplotlib).")
]
DurabilitiesOption = Annotated[
    list[Durability] | None,
    typer.Option(
        "--durability",
        metavar="<sync|async>",
        help="Replica durability, sync by default; give it twice to compare both.",
    ),
]
ContentsOption = Annotated[
    list[Contents] | None,
    typer.Option(
        "--contents",
        metavar="<local|replicated>",
        help="Where files' bytes are kept, local by default; give it twice to compare both.",
    ),
]
DelayOption = Annotated[
    list[float] | None,
    duration_option(
        "--delay",
        unit="ms",
        metavar="MS",
        help="Added to each round trip between the mount and the servers; give it several times to compare.",
    ),
]
RivalOption = Annotated[
    list[str] | None,
    typer.Option(
        "--rival", metavar="NAME=DIR", help="Also measure another file system, in a scratch directory in DIR."
    ),
]
RivalPidsOption = Annotated[
    list[str] | None,
    typer.Option(
        metavar="NAME=PIDS",
        help="That rival's processes, such as 71,85. They and their children do not count as interference.",
    ),
]
FaultyOption = Annotated[
    Numbers | None,
    typer.Option(
        "-t",
        parser=faults,
        metavar="T",
        help="Faulty servers to tolerate, lying ones included, such as 2 or 1-3; B by default.",
    ),
]
UnderOption = Annotated[
    str | None,
    typer.Option(
        "--under",
        metavar="FAULTS",
        help="States to measure, with commas: healthy, dead (T servers die during the run), lying (B begin to lie), "
        "lying+dead (B lie and T-B die).",
    ),
]
LevelsOption = Annotated[
    str | None,
    typer.Option("--levels", metavar="B:T,...", help="Levels as pairs, such as 1:1,1:2,2:2, in place of -b and -t."),
]
RivalMountOption = Annotated[
    list[str] | None,
    typer.Option(metavar="NAME=COMMAND", help="A shell command that mounts that rival's DIR anew at $MOUNTPOINT."),
]
