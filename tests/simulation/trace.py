"""What a run looks like to a reader."""

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING

from qunfs.protocol.model.history import Candidate, Kind, LogicalTimestamp, ReplicaHistory
from tests.simulation.watched import Change, HistoryChanged, Reaped, TakenOver

if TYPE_CHECKING:
    from tests.simulation.world import World


def short(lt: LogicalTimestamp) -> str:
    """A timestamp as the paper prints it, with enough of the digest to tell contenders apart."""
    if lt.time == 0:
        return "0"
    return f"{lt.time}{'b' if lt.barrier else ''}.{lt.digest[:2].hex()}"


def history(value: ReplicaHistory) -> str:
    """A history, newest first."""
    return "{" + ", ".join(short(r.lt) for r in reversed(value.records)) + "}"


def record(world: World, value: Candidate) -> str:
    """A record: kind, timestamp and what it is conditioned on."""
    if value.kind is Kind.ZERO:
        return "ZERO"
    on = " ".join(f"{world.name_of(o)}<-{short(value.conditioned_on(o))}" for o in value.objects)
    again = "" if value.starts_segment or value.kind is not Kind.COPY else f" segment {short(value.src)}"
    riders = "".join(f", c{client} rides" for client, _ in world.oracles.run_in.get(value.lt, ())[1:])
    return f"{value.kind.name} {short(value.lt)} by c{value.lt.client} {on}{again}{riders}"


def show(world: World, server: int, changes: Sequence[Change]) -> Iterator[str]:
    """The lines about one commit of a benign server."""
    for change in changes:
        if isinstance(change, Reaped):
            yield f"s{server} buries {world.name_of(change.obj)}"
        if isinstance(change, TakenOver):
            yield f"s{server} learns {world.name_of(change.obj)}: {history(change.new)}"
        if not isinstance(change, HistoryChanged):
            continue
        old = change.old
        new = change.new
        name = world.name_of(change.obj)
        if change.is_longer and not change.catches_up:
            if change.obj == new.latest.objects[0]:
                yield f"s{server} accepts {record(world, new.latest)}"
            yield f"    {name} at s{server}: {history(new)}"
        else:
            yield f"    {name} at s{server}: {history(old)} becomes {history(new)}"
