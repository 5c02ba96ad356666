"""The lines that ``qunfs trace --protocol`` prints for a round trip.

The mount sends a report of each round trip (:mod:`qunfs.daemons.round_report`).  The output uses the terms of the
Query/Update paper: *LT* is a logical timestamp, *order* is the number of servers that agree, and *q* is the size of a
quorum.  Answers are shown as numbers, and equal answers have the same number.
"""

from collections.abc import Iterator, Mapping
from typing import Any, Final

from qunfs.base.formatting import named
from qunfs.cli.text_layout import wrapped

_IN_PAPER: Final = {
    "METHOD": "c_increment 301",
    "QUERY": "c_fetch 401, 404",
    "READ": "c_repair 500",
    "BARRIER": "c_repair 504",
    "COPY": "c_repair 504",
    "INLINE_REPAIR": "c_repair, section 3.5",
}
"""Map from a request to the function and lines that send it in Figure 3 of the Query/Update paper."""
_TIMESTAMPS_MAX: Final = 3
_INDENT: Final = "    "


def round_lines(report: Mapping[str, Any]) -> Iterator[str]:
    """Yield the request, a line for each group of equal replies, and what the client makes of them."""
    request = " ".join(filter(None, (report["request"], report["method"])))
    place = _IN_PAPER.get(report["request"], "not in the paper")
    if (attempt := report.get("attempt") or 1) > 1:  # A mount that began before an upgrade sends fewer keys.
        place = f"retry {attempt - 1}, c_increment 305"
    yield from wrapped(f"{request} ({place}) to {named('server', report['asked'])}", "  ")
    for one in report.get("objects", ()):
        yield f"{_INDENT}object {one['id']}, conditioned on LT {one['conditioned_on']}"
    rows = [(reply["servers"], _reply(reply)) for reply in report["replies"]]
    if report["unanswered"]:
        rows.append((report["unanswered"], "no reply yet"))
    for servers, text in rows:
        yield from wrapped(f"{named('server', servers)}: {text}", _INDENT)
    yield f"{_INDENT}order {report['order']}, q = {report['q']}{_agreement(report)}"
    for wrong in report["outvoted"]:
        yield from wrapped(f"{named('server', wrong['servers'])} outvoted: {wrong['text']}", _INDENT)


def _agreement(report: Mapping[str, Any]) -> str:
    if report["agreed"] is None:
        return ""
    if report["agreed"]:
        return "; the answers agree"
    versions = [tuple(reply["timestamps"]) for reply in report["replies"]]
    if len(set(versions)) == len(versions) and not report["outvoted"]:
        return "; the answers differ, but so do the timestamps"
    return "; the answers differ"


def _reply(reply: Mapping[str, Any]) -> str:
    parts = [reply["status"]]
    timestamps = list(dict.fromkeys(reply["timestamps"]))  # An update gives all its objects the same one.
    if len(timestamps) > _TIMESTAMPS_MAX:
        timestamps[_TIMESTAMPS_MAX:] = ["..."]
    if timestamps:
        parts.append(f"LT {' '.join(timestamps)}")
    if reply["answer"]:
        parts.append(f"answer {reply['answer']}")
    return ", ".join(parts)
