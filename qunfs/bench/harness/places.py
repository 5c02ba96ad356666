"""The directories that take turns: mounts of ours, yardsticks and rivals; and how fast each is beside the others."""

import contextlib
import shutil
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, Final

from qunfs.bench.harness.document import FOREIGN_MAX, HEALTHY, WITHOUT_SERVERS, Figures
from qunfs.bench.harness.mounting import NoServers, mounted_with, passed_through, passthrough_directories
from qunfs.bench.harness.processor import children
from qunfs.bench.harness.replicas import configuration
from qunfs.bench.harness.rounds import set_ratio
from qunfs.bench.harness.runs import Servers, Strike
from qunfs.bench.system import System, scratch_name, uninterrupted
from qunfs.protocol.model.errors import LocalError

_ALONE: Final = {"clients": 1, "processes": 1}


@dataclass(frozen=True, slots=True)
class Place:
    """Where work is done."""

    configuration: Figures
    root: Path
    servers: Servers
    mounted: Callable[[], contextlib.AbstractContextManager[Sequence[int]]]
    """Mounts it afresh for a block, which is given the processes that serve it."""
    trial: Callable[[Callable[[Strike], Figures]], Figures] = lambda measure: measure(contextlib.nullcontext)
    """Has the record of one run made, with this place's fault."""
    pids: Sequence[int] = ()
    """Processes that, with their descendants, serve it all the time, besides those of ``servers``."""


def mounts_of(system: System, servers: Servers, variants: Mapping[str, str]) -> list[Place]:
    """A system that is not mounted, with each variant's options."""
    return [
        Place(
            configuration(system, "", variant=variant, **_ALONE),
            system.mountpoint,
            servers,
            partial(mounted_with, system, options),
        )
        for variant, options in variants.items()
    ]


def yardsticks(scratch: Path, timeout_s: float) -> list[Place]:
    """A passthrough and the directory beneath it."""
    below, top = passthrough_directories(scratch)

    @contextlib.contextmanager
    def passthrough() -> Iterator[Sequence[int]]:
        with passed_through(below, top, timeout_s) as pid:
            yield [pid]

    return [
        Place({"variant": "passthrough", **_ALONE, **WITHOUT_SERVERS}, top, NoServers(), passthrough),
        _as_it_is("directory", below),
    ]


@contextlib.contextmanager
def rival(name: str, directory: Path) -> Iterator[Place]:
    """A scratch directory in somebody's directory, for the block.  Raises LocalError."""
    own = directory.absolute() / scratch_name()
    try:
        try:
            own.mkdir(mode=0o700)
        except OSError as error:
            raise LocalError(f"{directory}: {error.strerror}; name a directory that you can write to") from error
        yield _as_it_is(name, own, rival=True)
    finally:
        with uninterrupted():
            try:
                shutil.rmtree(own)
            except OSError as error:
                if own.exists():
                    raise LocalError(f"{own} is left: {error.strerror}; remove it yourself") from error


def _as_it_is(name: str, directory: Path, **more: object) -> Place:
    made = {"variant": name, **_ALONE, **WITHOUT_SERVERS, **more}
    return Place(made, directory, NoServers(), lambda: contextlib.nullcontext(()))


def processes_behind(places: Sequence[Place]) -> list[int]:
    """Return the lasting processes of all contestants.  Their background work does not count as a disturbance."""
    found = list({pid for place in places for pid in (*place.servers.pids(), *place.pids) if pid})
    for pid in found:
        found += [child for child in children(pid) if child not in found]
    return found


def judged(place: Place, run: Figures) -> Figures:
    """Count only the hypervisor as disturbing a rival whose processes cannot be told from other people's."""
    if place.pids or not place.configuration.get("rival"):
        return run
    return {**run, "foreign_cpu": run["stolen_cpu"], "disturbed": run["stolen_cpu"] > FOREIGN_MAX}


def conditions_of(one: Mapping[str, Any]) -> str:
    """What is unusual about a record's cluster, each part after a comma."""
    contents = ", replicated" if one.get("contents") == "replicated" else ""
    faulty = f", t={one['t']}" if one.get("t") not in (None, one["b"]) else ""
    fault = f", {one['fault']}" if "fault" in one else ""
    return faulty + contents + (f", {one['delay_ms']:g} ms" if one.get("delay_ms") else "") + fault


def name_of(one: Mapping[str, Any]) -> str:
    """Where a record was measured."""
    if one["b"] is None:
        return f"{one['variant']}{conditions_of(one)}"
    return f"b={one['b']} {one['durability']}{conditions_of(one)}: {one['variant']}"


def set_shares(configurations: Sequence[Figures], runs: Sequence[Figures]) -> None:
    """Within a round: each mount beside yardsticks and rivals, and beside those that differ from it in one thing."""
    least_delay = min((one["delay_ms"] for one in configurations if "delay_ms" in one), default=0)
    easier: dict[str, Figures] = {
        "async": {"durability": "async"},
        "local": {"contents": "local"},
        "least_delay": {"delay_ms": least_delay},
        "healthy": {"fault": HEALTHY, "struck": []},
    }
    turns = list(zip(configurations, runs, strict=True))
    for ours, run in turns:
        for theirs, other in turns:
            are_rivals = ours.get("rival") and theirs.get("rival")
            if (ours["b"] is None and not are_rivals) or theirs == ours:
                continue
            if theirs["b"] is None and theirs.get("delay_ms") not in (None, ours.get("delay_ms")):
                continue  # a rival behind another delay
            likes = [name for name, change in easier.items() if theirs == ours | change]
            for name in [theirs["variant"]] if theirs["b"] is None else likes:
                pairs = zip((run, *run.get("parts", ())), (other, *other.get("parts", ())), strict=True)
                for one, yardstick in pairs:
                    set_ratio(f"share_of_{name}", one, yardstick)
