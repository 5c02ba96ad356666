"""What a benchmark measures, and what it finds.

A *cell* is one configuration, a *case* is one workload, and a *row* is one run of a case on a cell.  Every table, plot
and file is computed from rows.  The fields of :class:`Cell`, :class:`Facts` and :class:`Figures` have the names of the
JSON format (docs/reference/formats.md).
"""

import math
from dataclasses import dataclass
from enum import StrEnum
from typing import Any, Final

from msgspec import Struct

FOREIGN_MAX: Final = 0.05
"""A run counts as disturbed if other programs or the hypervisor took more than this share of the processor time."""

COMMAND: Final = "command"
"""The workload of a user's shell command.  Its figure is its metric, or else its seconds."""
FUSE: Final = "fuse"
"""The variant of a job that works on files, through a mount or in a directory."""

type Scalar = float | str | bool | None


class Fault(StrEnum):
    """The state of a cluster's servers.  Injecting them in this order needs the fewest restarts."""

    HEALTHY = "healthy"
    LYING = "lying"
    LYING_AND_DEAD = "lying+dead"
    DEAD = "dead"
    DEGRADED = "degraded"
    """Only found, on a user's cluster: a server has a problem, but none is dead or proven to lie."""

    def victims(self, b: int, t: int) -> int:
        """Return how many servers this fault strikes at a level, which is 0 if the level does not tolerate it."""
        return {Fault.DEAD: t, Fault.LYING: b, Fault.LYING_AND_DEAD: t if 0 < b < t else 0}.get(self, 0)


class Kind(StrEnum):
    """What serves a cell."""

    QUNFS = "qunfs"
    PBFT = "pbft"
    PASSTHROUGH = "passthrough"
    DIRECTORY = "directory"
    RIVAL = "rival"


class Cell(Struct, frozen=True, kw_only=True):
    """One configuration.  For a user's cluster, the level, durability, contents and fault are those found there."""

    kind: Kind = Kind.QUNFS
    b: int | None = None
    t: int | None = None
    fault: Fault = Fault.HEALTHY
    durability: str | None = None
    contents: str | None = None
    delay_ms: float = 0
    delay_line: bool = False
    """True if the mounts' packets are delayed, which works for a rival too.  Otherwise the servers reply late."""
    mounts: int = 1
    mount_options: str = ""
    """The user's -o."""
    also: str = ""
    """Further mount options, which make this cell a variant of the one without them."""
    kernel_timeout_s: float | None = None
    cluster: str | None = None
    """The directory of a user's cluster, or None for a temporary one."""
    hosts: tuple[str, ...] = ()
    """The ssh destinations among which a temporary cluster's servers are dealt out, if they are not on this machine."""
    rival: str = ""
    directory: str | None = None
    """The user's directory, of a rival or of --directory."""
    copy: int = 0
    """Tells apart equal clusters that run side by side.  Rows always have 0."""

    @property
    def level(self) -> str:
        """A label such as "b=1, t=2", or else the name of the other file system."""
        words = ["PBFT"] * (self.kind is Kind.PBFT) + [f"b={self.b}"] + [f"t={self.t}"] * (self.t != self.b)
        return self.rival or self.kind if self.b is None else ", ".join(words)

    @property
    def name(self) -> str:
        """A label with the level and the fault, such as "b=1, dead"."""
        return self.cluster or self.level + f", {self.fault}" * (self.fault is not Fault.HEALTHY)


@dataclass(frozen=True, slots=True, kw_only=True)
class Case:
    """One workload.  Speeds are divided only between equal cases, unless a case names its ``baseline``."""

    workload: str
    operation: str
    variant: str = "normal"
    clients: int = 1
    processes: int = 1
    settings: frozendict[str, Scalar] = frozendict()
    """Whatever else decides the work, such as the number of files."""
    name: str = ""
    """The user's name for it."""
    baseline: str = ""
    """The variant that this one is compared with on the same cell, if any."""

    @property
    def title(self) -> str:
        """A label, such as "counter, increment, 16 clients"."""
        words = [self.workload, self.operation, *[self.variant] * (self.variant not in ("normal", FUSE))]
        return self.name or ", ".join(dict.fromkeys(words + [f"{self.clients} clients"] * (self.clients > 1)))


class Facts(Struct, frozen=True, kw_only=True):
    """What was true of a cell during a run.  None means unknown, or that there are no servers."""

    n: int | None = None
    q: int | None = None
    file_system: str | None = None
    in_memory: bool | None = None
    has_journal: bool | None = None
    struck: tuple[int, ...] = ()
    """The servers that were killed, lied or gave no status."""
    problems: tuple[dict[str, Any], ...] = ()
    """The problems of a user's cluster, as in ``status --json``."""
    server_hosts: tuple[str, ...] = ()
    """With ``Cell.hosts``, the host of each server."""
    shares_hosts: bool | None = None
    """Whether a server shared its machine with another, or with the client."""
    round_trip_ms: float | None = None


class Latency(Struct, frozen=True, rename={"p999": "p99.9"}):
    """A distribution, in microseconds."""

    p50: float | None = None
    p90: float | None = None
    p99: float | None = None
    p999: float | None = None
    mean: float | None = None
    deviation: float | None = None
    max: float | None = None


class OverServers(Struct, frozen=True):
    """A figure of the servers that had requests."""

    median: float | None = None
    max: float | None = None


class Memory(Struct, frozen=True):
    """Resident memory, in megabytes."""

    server_median: float | None = None
    server_max: float | None = None
    client_max: float | None = None


class Metric(Struct, frozen=True):
    """A figure that a user's command has printed.  It takes the place of the run's time."""

    name: str
    value: float
    less_is_better: bool
    unit: str | None = None
    """The words around the number, or None in the results of releases that did not record them."""


class Figures(Struct, frozen=True, kw_only=True):
    """The figures of one run, or their medians.  None means unknown."""

    seconds: float | None = None
    operations: float | None = None
    ops_per_s: float | None = None
    latency_us: Latency = Latency()
    metric: Metric | None = None
    server_cpu_us_per_request: OverServers = OverServers()
    server_cpu_us_per_op: float | None = None
    """Of all servers together."""
    busiest_server_cpu_us_per_op: float | None = None
    client_cpu_us_per_op: float | None = None
    """Of the client processes and the mounts together."""
    mount_cpu_us_per_op: float | None = None
    wire_bytes_per_op: float | None = None
    peer_bytes_per_op: float | None = None
    round_trips_per_op: float | None = None
    requests_per_op: float | None = None
    repairs_per_op: float | None = None
    retries_per_op: float | None = None
    fsyncs_per_op: float | None = None
    unix_connections: float | None = None
    """The share of the servers' connections that are Unix sockets."""
    memory_mb: Memory = Memory()
    projected_ops_per_s: float | None = None
    """What the servers could do with a machine each and enough clients, by the busiest one's processor time."""
    foreign_cpu: float | None = None
    stolen_cpu: float | None = None
    disturbed: bool = False
    struck_after_s: float | None = None
    stall_ms: float | None = None
    """The longest operation of a run during which a fault struck."""
    lies: float | None = None
    block_lies: float | None = None
    system_calls: float | None = None
    """The reads and writes of a user's command.  They show whether it does a fixed amount of work."""
    extra: frozendict[str, Scalar] = frozendict()
    """A job's own figures, by names that end with their units.  In JSON, "a.b" is the field b of the object a."""


@dataclass(frozen=True, slots=True)
class Origin:
    """The command that has measured some rows.  Only rows of one build and machine are compared."""

    command: str
    finished: str
    machine: frozendict[str, Scalar]
    versions: frozendict[str, Scalar]
    file: str = ""
    """The file from which the rows were read, if any."""

    @property
    def details(self) -> frozendict[str, Scalar]:
        """The build and the machine."""
        return self.versions | self.machine


@dataclass(frozen=True, slots=True, kw_only=True)
class Row:
    """One run of a case on a cell, or one part of such a run."""

    origin: Origin
    case: Case
    cell: Cell
    facts: Facts
    round: int
    """Rows of one origin and round were measured one after the other, so the machine's drift affects them alike."""
    part: str = ""
    """A step or procedure, or empty for the whole run."""
    is_slice: bool = False
    """True for one of many short runs, which has only a speed."""
    figures: Figures


def significant(value: float) -> float:
    """Round to five significant digits, but keep all digits before the decimal point.  A whole number has no ".0"."""
    if not math.isfinite(value):
        return value
    rounded = round(value, max(0, 4 - math.floor(math.log10(abs(value) or 1))))
    return int(rounded) if rounded == int(rounded) else rounded
