"""Name lines by what sets them apart, and format their figures.  All text that comes from here is printable."""

import math
from collections.abc import Iterable, Sequence
from pathlib import PurePath

from qunfs.base.formatting import counted, plain
from qunfs.bench.measure.summary import Line
from qunfs.bench.rows import COMMAND, FUSE, Facts, Fault, Kind, Scalar


def number(value: float | None) -> str:
    """Format a number with at least three significant digits, or None as nothing."""
    if value is None:
        return ""
    magnitude = math.floor(math.log10(abs(value))) if value and math.isfinite(value) else 2
    return f"{value:,.{min(6, max(0, 2 - magnitude))}f}"


def shown(value: Scalar) -> str:
    """Format a job's own figure or setting.  A count gets no decimals."""
    if isinstance(value, bool):
        return "yes" if value else "no"
    if isinstance(value, str):
        return plain(value)
    return f"{value:,}" if isinstance(value, int) else number(value)


def unit(line: Line) -> str:
    """Return the heading of a line's value."""
    if metric := line.figures.metric:
        return plain(metric.name)
    return "seconds" if line.case.workload == COMMAND else "ops/s"


def level(line: Line, among: Iterable[Line] = ()) -> str:
    """Return a label such as "b=1".  A user's cluster has its last name, or else, if ambiguous, its path."""
    cell = line.cell
    if not cell.cluster:
        return plain(cell.level)
    short = PurePath(cell.cluster).name
    others = {PurePath(one.cell.cluster).name for one in among if one.cell.cluster and one.cell.cluster != cell.cluster}
    return plain(f"{cell.level} ({cell.cluster if short in others else short})")


def liars_in(facts: Facts) -> int:
    """Return how many servers of a user's cluster are proven to lie."""
    return len({str(problem.get("server")) for problem in facts.problems if problem.get("code") == "SERVER_LIES"})


def faulty(line: Line) -> tuple[int, int]:
    """Return the numbers of lying and of dead servers."""
    cell = line.cell
    if cell.cluster:
        return liars_in(line.facts), len(line.facts.struck)
    victims = cell.fault.victims(cell.b or 0, cell.t or 0)
    lying = 0 if cell.fault is Fault.DEAD else min(victims, cell.b or 0)
    return lying, victims - lying


def state(line: Line) -> str:
    """Return the servers' state, such as "healthy" or "1 lying, 2 dead"."""
    counts = [f"{count} {fault}" for count, fault in zip(faulty(line), (Fault.LYING, Fault.DEAD), strict=True) if count]
    return "" if line.cell.b is None else ", ".join(counts) or line.cell.fault


def traits(line: Line) -> dict[str, str | None]:
    """Return a phrase for each condition of a line.  It is empty for the usual, and None for what does not apply."""
    case, cell, facts = line.case, line.cell, line.facts
    of_servers = {
        "durability": {"sync": "with fsync", "async": "without fsync"}.get(cell.durability or ""),
        "contents": cell.contents and f"{cell.contents} contents",
        "delay": f"{cell.delay_ms:g} ms of delay" if cell.delay_ms else "",
        "mount_options": cell.mount_options and f"-o {cell.mount_options}",
        "timeout": "" if cell.kernel_timeout_s in (None, 1) else f"caches of {cell.kernel_timeout_s:g} s",
        "disk": facts.file_system and f"on {facts.file_system}",
        "transport": None if not line.runs else "over TCP" if line.figures.unix_connections == 0 else "",
        "hosts": f"on {counted(len(cell.hosts), 'host')}" if cell.hosts else "",
    }
    if cell.b is None:
        of_servers = dict.fromkeys(of_servers) | {"delay": of_servers["delay"] or None}
    return {
        "operation": case.operation,
        "variant": "" if case.variant in ("normal", FUSE) else case.variant,
        "clients": counted(case.clients, "client"),
        **{f"settings.{name}": _setting(name, value) for name, value in case.settings.items()},
        "mounts": counted(cell.mounts, "mount") if cell.mounts > 1 else "",
        **of_servers,
        "also": cell.also,
        "directory": f"the directory is {cell.directory}" if cell.directory and cell.kind is Kind.DIRECTORY else None,
        "part": line.part or "in all",
        **{f"origin.{name}": _setting(name, value) for name, value in line.origin.details.items()},
        "origin.compiled": "uncompiled" if line.origin.versions.get("compiled") is False else "",
        "origin.file": f"from {line.comparison.file or line.comparison.finished}",
    }


def _setting(name: str, value: Scalar) -> str:
    if value is None or value == "":
        return ""
    return f'{name} "{value}"' if isinstance(value, str) and " " in value else f"{name} {shown(value)}"


def varying(lines: Sequence[Line]) -> set[str]:
    """Return the names of the traits in which lines differ."""
    each = [*map(traits, lines)]
    return {name for name in set[str]().union(*each) if len({own.get(name, "") for own in each} - {None}) > 1}


def label(line: Line, names: set[str]) -> str:
    """Return some traits of a line."""
    return plain(", ".join(phrase for name, phrase in traits(line).items() if phrase and name in names))


def shared(lines: Sequence[Line]) -> str:
    """Return what lines have in common, with the build, and the files from which they come."""
    own = {name: phrase for line in lines for name, phrase in traits(line).items() if phrase}
    build = {f"origin.{name}" for name in ("qunfs", "commit", "compiled", "processors")}
    left_out = varying(lines) | {name for name in own if name.startswith("origin.")} - build | {"operation", "part"}
    phrases = [phrase for name, phrase in own.items() if name not in left_out and phrase != "1 client"]
    files = " and ".join(dict.fromkeys(line.origin.file for line in lines))
    return plain(", ".join(phrases + [f"from {files}"] * bool(files)))
