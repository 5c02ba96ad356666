"""Which replica cannot reach which, by what they say.

A link has two ends, so one liar can neither hide that it is broken nor make up one between others.  Where only one end
tells of it, that end is named as the teller.  None of this bears on whether operations run: the client sees that.
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final, NamedTuple

from qunfs.admin.causes import cause_of
from qunfs.base.words import named

_REASON_MAX: Final = 500


class BrokenLink(NamedTuple):
    """Between two replicas that both answer this client."""

    server: int
    cannot_reach: int
    cause: str
    confirmed: bool
    """Whether the other end says so too."""


def unreached_untrusted(told: object, teller: int, n: int) -> list[dict[str, Any]]:
    """Whom a replica says that it cannot reach, as far as that makes sense.  None of its own words come through."""
    causes = {}
    for one in told[:n] if isinstance(told, tuple | list) else ():
        if isinstance(one, tuple | list) and [type(field) for field in one] == [int, str]:
            causes[one[0]] = cause_of(one[1][:_REASON_MAX])
    return [{"server": other, "cause": causes[other]} for other in range(n) if other in causes and other != teller]


def broken_links(rows: Sequence[Mapping[str, Any]]) -> list[BrokenLink]:
    """One for each end that tells of it.  That nobody reaches a silent replica is no news."""
    running = {row["server"]: row for row in rows if row["state"] == "running"}
    causes = {
        (server, other["server"]): other["cause"]
        for server, row in running.items()
        for other in row.get("unreached", ())
        if other["server"] in running
    }
    return [BrokenLink(one, other, cause, (other, one) in causes) for (one, other), cause in causes.items()]


def complaints(rows: Sequence[Mapping[str, Any]]) -> Iterator[str]:
    """A line for each replica and cause."""
    alike: dict[tuple[int, str, bool], list[int]] = {}
    for link in broken_links(rows):
        alike.setdefault((link.server, link.cause, link.confirmed), []).append(link.cannot_reach)
    for (server, cause, confirmed), others in alike.items():
        cannot = "cannot" if confirmed else "says that it cannot"
        yield f"replica {server}: {cannot} reach {named('replica', others)} ({cause})"


def is_unnoted(row: Mapping[str, Any]) -> bool:
    """Whether a replica says that it serves although no quorum of servers has noted how recent its data is."""
    return row.get("unnoted") is True
