"""Turn a command's options into cells.  All commands give the same parameter names to the same options."""

import os
import re
from collections.abc import Collection, Sequence
from itertools import chain, product
from pathlib import Path
from typing import Annotated, Any, Final

import typer
lazy from msgspec import structs

from qunfs.bench.commands.options import chosen, faults, given_of
lazy from qunfs.bench.cells.target import Access
lazy from qunfs.bench.rows import Cell, Fault, Kind
lazy from qunfs.daemons.mount_options import parse_options, typed_options

DELAY_MS_MAX: Final = 1000
_OF_TEMPORARY_CLUSTERS: Final = ("faults", "durability", "contents", "delay", "faulty", "pairs", "under", "hosts")
_RESERVED_NAMES: Final = (
    *("first_level", "async", "local", "least_delay", "healthy"),
    *("passthrough", "directory", "pbft", "fuse", "direct", "this"),
)
"""Names that a rival may not have, because labels or ``share_of_*`` fields use them."""

HostsOption = Annotated[
    Path | None,
    typer.Option("--hosts", metavar="FILE", help="Run the servers on these ssh destinations, one on each line."),
]


def refuse(context: typer.Context, names: Sequence[str], why: str) -> None:
    """Raise typer.BadParameter if the user has given one of these parameters, which would have no effect."""
    for flag in given_of(context, names):
        raise typer.BadParameter(f"{why}: leave out {flag}")


def cells_of(context: typer.Context, **instead: object) -> list[Cell]:
    """Return the cells of qunfs, the lowest level and the healthy state first, and then those of the rivals.

    ``instead`` replaces the values of parameters.  Raises typer.BadParameter, or LocalError for a mount option.
    """
    given: dict[str, Any] = context.params | instead
    options = ",".join(given.get("mount_options") or ())
    variants = ["", *(given.get("also") or ())]
    for also in variants:
        parse_options([also])
        typed_options(parse_options([options, also], later_wins=True))
    parse_options([options])
    mounted = Cell(mount_options=options, mounts=given.get("mounts", 1), kernel_timeout_s=given.get("timeout"))

    if given.get("cluster"):
        refuse(context, _OF_TEMPORARY_CLUSTERS, "--cluster measures that cluster as it is")
        ours = [structs.replace(mounted, cluster=str(Path(path).absolute())) for path in _listed(given["cluster"])]
    else:
        refuse(context, ["client"], "without --cluster there is no client to name")
        ours = _temporary(context, given, mounted)
    theirs = [
        Cell(kind=Kind.RIVAL, rival=name, directory=directory, mounts=mounted.mounts)
        for name, directory in _rivals(given.get("rival")).items()
    ]
    return [*dict.fromkeys(structs.replace(cell, also=also) for cell in ours for also in variants), *theirs]


def _temporary(context: typer.Context, given: dict[str, Any], mounted: Cell) -> list[Cell]:
    levels = _levels(context, given)
    delays_ms = given.get("delay") or [0]
    if not all(0 <= delay_ms <= DELAY_MS_MAX for delay_ms in delays_ms):
        raise typer.BadParameter(f"--delay: give milliseconds from 0 to {DELAY_MS_MAX}")
    settings = product(_listed(given.get("durability") or "sync"), _listed(given.get("contents") or "local"), delays_ms)
    if given.get("hosts"):
        mounted = structs.replace(mounted, hosts=destinations_in(Path(given["hosts"])))
    cells = [
        structs.replace(mounted, durability=str(durability), contents=str(contents), delay_ms=delay_ms)
        for durability, contents, delay_ms in settings
    ]
    states = _faults(levels, given.get("under"))
    return [
        structs.replace(cell, b=b, t=t, fault=fault)
        for cell, (b, t), fault in product(cells, levels, states)
        if fault is Fault.HEALTHY or fault.victims(b, t)
    ]


def destinations_in(file: Path) -> tuple[str, ...]:
    """Return the ssh destinations in the file of --hosts.  Raises typer.BadParameter."""
    try:
        lines = [line.partition("#")[0].strip() for line in file.read_text("utf-8-sig").splitlines()]
    except (OSError, UnicodeError) as error:
        raise typer.BadParameter(f"--hosts {file}: {getattr(error, 'strerror', 'save it as UTF-8')}") from error
    for number, line in enumerate(lines, 1):
        if line.startswith("-") or " " in line or not line.isprintable():
            raise typer.BadParameter(
                f"--hosts {file}, line {number}: give one destination, such as user@host; options go in ~/.ssh/config"
            )
    if not any(lines):
        raise typer.BadParameter(f"--hosts {file}: list ssh destinations in it, one on each line")
    return tuple(dict.fromkeys(filter(None, lines)))


def _listed(value: Any) -> Sequence[Any]:
    return value if isinstance(value, list | tuple) else [value]


def _levels(context: typer.Context, given: dict[str, Any]) -> list[tuple[int, int]]:
    """Return the pairs of b and t that --levels, or else --faults and -t, ask for."""
    pairs = [(_listed(given["faults"]), given.get("faulty"))]
    if given.get("pairs") is not None:
        refuse(context, ["faults", "faulty"], "--levels gives both b and t")
        texts = [pair.partition(":") for pair in given["pairs"].split(",")]
        pairs = [(faults(b), faults(t) if colon else None) for b, colon, t in texts]
    for lying, faulty in pairs:
        if faulty and max(faulty) < max(lying):
            raise typer.BadParameter(f"malevolent servers count as faulty: give -t {max(lying)} or more")
    return sorted({(b, t) for lying, faulty in pairs for b in lying for t in faulty or [b] if t >= b})


def _faults(levels: Sequence[tuple[int, int]], under: str | None) -> list[Fault]:
    """Parse --under, and return the faults in the order in which they run."""
    names = chosen(under or Fault.HEALTHY, [fault for fault in Fault if fault is not Fault.DEGRADED], "fault")
    states = [fault for fault in Fault if fault in names]
    if Fault.LYING_AND_DEAD in states and not any(Fault.LYING_AND_DEAD.victims(*level) for level in levels):
        raise typer.BadParameter("lying+dead needs a level with more faulty servers than liars, such as -b 1 -t 2")
    for b, t in levels:
        if Fault.HEALTHY not in states and not any(fault.victims(b, t) for fault in states):
            raise typer.BadParameter(f"b={b} tolerates no such fault at t={t}: add healthy to --under, or leave it out")
    return states


def _rivals(texts: Sequence[str] | None) -> dict[str, str]:
    """Parse --rival into a map from name to directory."""
    directories: dict[str, str] = {}
    for text in texts or ():
        name, _, directory = text.partition("=")
        if not directory or not re.fullmatch(r"\w[\w.-]*", name):
            raise typer.BadParameter(f"--rival {text}: give a name and a directory, such as nfs=/mnt/nfs")
        if name in (*_RESERVED_NAMES, *directories):
            raise typer.BadParameter(f"--rival {text}: the name {name} is taken; choose another")
        directories[name] = os.path.abspath(directory)
    return directories


def access_of(context: typer.Context) -> Access:
    """Return the options that say how to reach the cells.  Raises typer.BadParameter."""
    given = context.params
    names = _rivals(given.get("rival"))
    pids = {name: text.split(",") for name, text in _by_rival("--rival-pids", given.get("rival_pids"), names).items()}
    for pid in chain(*pids.values()):
        if not pid.isdecimal() or not os.path.exists(f"/proc/{pid}"):
            raise typer.BadParameter(f"--rival-pids: {pid!r} is not the id of a running process")
    return Access(
        Path(given["place"]) if given.get("place") else None,
        given.get("client"),
        _by_rival("--rival-mount", given.get("rival_mount"), names),
        {name: [*map(int, texts)] for name, texts in pids.items()},
    )


def _by_rival(flag: str, texts: Sequence[str] | None, names: Collection[str]) -> dict[str, str]:
    """Parse a repeated NAME=VALUE option, in which each NAME is a rival's."""
    values: dict[str, str] = {}
    for text in texts or ():
        name, _, value = text.partition("=")
        if name not in names or name in values or not value:
            raise typer.BadParameter(f"{flag} {text}: give the name of a --rival once, then = and a value")
        values[name] = value
    return values
