"""Evidence of servers' misbehaviour: what was observed, how often, when, and whether it proves a Byzantine fault.

Most suspicious behaviour has an honest explanation.  Pruning, or a crash without sync durability, shortens a history.
A loaded machine replies late.  A server that fetched a version by object sync does not have the method's answer.

Evidence is *proof* if no correct server can have caused it, given at most b Byzantine servers.  All other evidence is
*suspicion*.  Evidence affects only the order in which servers are queried.

    kind              is proof
    wrong-answer      always
    malformed         always
    wrong-block       always
    wrong-data        at the replica that got the data, and elsewhere once b+1 replicas report it
    bad-macs          if the server has disputes about MACs with b+1 others, whichever side it is on
    complaints        likewise
    the other kinds   never

Lies that look like correct behaviour, such as refusing a request or lacking a version, leave no evidence.

Correct servers refuse each other's MACs for a moment when one gets new keys, so clients then drop the evidence against
it.  The same happens between servers with different versions of cluster.toml, where it is only suspicion.  A mount
forgets such disputes when the versions agree again, but only once for each server and version, or a liar could keep
clearing its record.

A server's new incarnation clears its complaints.  Other evidence lasts until the server reports that it was empty in a
later incarnation, of which b+1 replicas know.  A repair of single objects does not end it, since wrong rows may remain.
Even after a rebuild, a client that has the evidence asks that server last.
"""

from collections.abc import Iterable, Sequence
from enum import Enum
from typing import Final, NamedTuple

from qunfs.protocol.model.operation import Code, Operation
from qunfs.protocol.model.quorum import QuorumSystem, mask_of

_DETAIL_MAX: Final = 120
"""Maximum number of characters reported from a parse error, whose text a Byzantine server can influence."""
_BYTES_QUOTED: Final = 8


class SuspicionReason(Enum):
    """The reason why a server is suspected."""

    WRONG_ANSWER = "wrong-answer"
    """The server's answer differed from that of more than b servers, for the same update or object version.

    Methods are deterministic, and a server that has not run the method says so.
    """
    BAD_MACS = "bad-macs"
    """Other servers rejected the MACs on this server's histories."""
    COMPLAINTS = "complaints"
    """The server rejected the MACs on other servers' histories.  This is the other side of BAD_MACS."""
    FUTURE = "future-times"
    """The server sent a timestamp that is in the future by the observer's clock."""
    MALFORMED = "malformed"
    """The server sent a malformed message, over a connection authenticated by its key."""
    WRONG_DATA = "wrong-data"
    """The server sent a replica a version's state or an answer that differed from that of more than b servers."""
    DENIED = "denied"
    """The server claimed to have accepted a record that is missing from the histories in the same reply.

    A correct server can do this too: it remembers its answer to a competing update that a repair has since skipped.
    """
    SILENT = "silent"
    """The server was connected, but had been silent for a while and missed its deadline again."""
    WRONG_BLOCK = "wrong-block"
    """The server sent a block that does not match its hash.  A correct server verifies what it reads from disk."""
    MISSING_BLOCKS = "missing-blocks"
    """The server lacked many blocks in a row that it should store and others had.  Writers may have passed it over."""


_PROOF: Final = (
    SuspicionReason.WRONG_ANSWER,
    SuspicionReason.MALFORMED,
    SuspicionReason.WRONG_DATA,
    SuspicionReason.WRONG_BLOCK,
)
"""The kinds of evidence that prove a server faulty without any confirmation from other servers."""


_DISAGREEMENTS: Final = (SuspicionReason.BAD_MACS, SuspicionReason.COMPLAINTS)
"""The kinds of evidence that come from a dispute between two servers about a MAC."""


class Finding(NamedTuple):
    """A summary of all evidence of one kind against one server.  Times are in nanoseconds since the epoch."""

    server: int
    reason: SuspicionReason
    proof: bool
    times: int
    first_ns: int
    last_ns: int
    text: str
    others: tuple[int, ...] = ()
    """The servers that this server has MAC disputes with.  Empty for other kinds of evidence."""


class _ObservationTally:
    """The count, first and last time, and latest detail of one kind of observation."""

    __slots__ = ("count", "detail", "first_ns", "last_ns")

    def __init__(self, first_ns: int) -> None:
        self.count = 0
        self.first_ns: Final = first_ns
        self.last_ns = first_ns
        self.detail = ""


class Evidence:
    """The evidence that one client or replica has collected against servers."""

    def __init__(self, quorums: QuorumSystem) -> None:
        self._quorums = quorums
        self._entries: dict[tuple[int, SuspicionReason, int], _ObservationTally] = {}
        """Map from (server, reason, other party) to observations.  The other party is the server, except for MACs."""
        self._opponents: dict[int, int] = {}
        """Map from server to the bitmap of servers that it has MAC disputes with.  One of each pair is faulty."""
        self._proven = 0

    def note(self, server: int, reason: SuspicionReason, wall_ns: int, detail: str = "") -> None:
        """Record one observation against a server."""
        self._count(server, reason, server, wall_ns, detail)
        if reason in _PROOF:
            self._proven |= 1 << server

    def disagree(self, issuer: int, reporter: int, wall_ns: int) -> None:
        """Record that ``reporter`` rejected the MAC on a history from ``issuer``."""
        self._count(issuer, SuspicionReason.BAD_MACS, reporter, wall_ns)
        self._count(reporter, SuspicionReason.COMPLAINTS, issuer, wall_ns)
        for accused, other in ((issuer, reporter), (reporter, issuer)):
            self._opponents[accused] = self._opponents.get(accused, 0) | 1 << other

    def forget(self, server: int) -> None:
        """Drop all evidence from and against a server, because it has been replaced or given new keys."""
        self.reconcile(server)
        self._entries = {key: entry for key, entry in self._entries.items() if key[0] != server}
        self._proven &= ~(1 << server)

    def retract(self, server: int) -> None:
        """Make a server's MAC disputes count only against itself, because it has lost its data."""
        for accused, reason, other in list(self._entries):
            if reason in _DISAGREEMENTS and other == server:
                del self._entries[accused, reason, other]
                self._opponents[accused] &= ~(1 << server)

    def reconcile(self, server: int) -> None:
        """Drop a server's MAC disputes on both sides, because mismatched keys caused them."""
        for accused, reason, other in list(self._entries):
            if reason in _DISAGREEMENTS and server in (accused, other):
                del self._entries[accused, reason, other]
        self._opponents.pop(server, None)
        for other in self._opponents:
            self._opponents[other] &= ~(1 << server)

    def is_proven(self, server: int) -> bool:
        """Return whether the evidence proves that a server is Byzantine."""
        return self._proven >> server & 1 == 1 or self._is_outvoted(server)

    def findings(self) -> list[Finding]:
        """Return all findings, ordered by server.

        A server's MAC dispute with a proven liar is omitted, unless the server itself has disputes with more than b
        others.
        """
        findings: list[Finding] = []
        for server in range(self._quorums.n):
            for reason in SuspicionReason:
                others = [
                    other_party for accused, why, other_party in self._entries if accused == server and why is reason
                ]
                if reason in _DISAGREEMENTS and not self._is_outvoted(server):
                    others = [other for other in others if not self.is_proven(other)]
                if others:
                    findings.append(self._finding(server, reason, sorted(others)))
        return findings

    def _count(self, server: int, reason: SuspicionReason, other: int, wall_ns: int, detail: str = "") -> None:
        entry = self._entries.get((server, reason, other))
        if entry is None:
            entry = self._entries[server, reason, other] = _ObservationTally(wall_ns)
        entry.count += 1
        entry.last_ns = wall_ns
        entry.detail = detail or entry.detail

    def _is_outvoted(self, server: int) -> bool:
        """Return whether a server has MAC disputes with more servers than can be Byzantine.

        At least one of those is correct, and correct servers accept each other's MACs, so this server is Byzantine.
        """
        return self._quorums.exceeds_malevolent(self._opponents.get(server, 0))

    def _finding(self, server: int, reason: SuspicionReason, others: list[int]) -> Finding:
        entries = [self._entries[server, reason, other] for other in others]
        count = sum([entry.count for entry in entries])
        first = min([entry.first_ns for entry in entries])
        last = max([entry.last_ns for entry in entries])
        disagree = reason in _DISAGREEMENTS
        outvoted = disagree and self._is_outvoted(server)
        proof = outvoted or reason in _PROOF
        text = text_of(reason, count, others, entries[0].detail, outvoted)
        return Finding(server, reason, proof, count, first, last, text, tuple(others) if disagree else ())


def outvoted(quorums: QuorumSystem, right: int, wrong: int) -> int:
    """Return the bitmap of the servers to blame for a disagreement, which is ``wrong`` or 0.

    The servers in ``right`` gave the accepted answer, and those in ``wrong`` gave another.  With b=0 the first answer
    is accepted, and it may come from a bad disk.  The servers in ``wrong`` are then blamed only if they are fewer.
    """
    tolerates_no_liar = quorums.exceeds_malevolent(1)  # The bitmap 1 is a set of a single server.
    if tolerates_no_liar and right.bit_count() <= wrong.bit_count():
        return 0
    return wrong


def difference(operation: Operation, wrong: tuple[Code, bytes], right: tuple[Code, bytes]) -> str:
    """Name an operation, and quote two answers to it where they first differ.

    A liar chooses the wrong one, so the quotes are short and in hexadecimal.
    """
    start = 0
    end = _BYTES_QUOTED
    while end < len(right[1]) and wrong[1][start:end] == right[1][start:end]:
        start = end
        end += _BYTES_QUOTED
    obj = operation.home or operation.objects[0]
    quotes = f"it said {_quoted(wrong, start)}, the others {_quoted(right, start)}"
    return f"{operation.method} on {obj:016x}, from byte {start}: {quotes}"


def _quoted(result: tuple[Code, bytes], start: int) -> str:
    code, answer = result
    return f"{code.name} [{answer[start : start + _BYTES_QUOTED].hex()}] ({len(answer)} bytes)"


def is_vouched_for(quorums: QuorumSystem, server: int, accusers: Iterable[int]) -> bool:
    """Return whether more servers than can be Byzantine accuse ``server``.  Fewer could be colluding."""
    return quorums.exceeds_malevolent(mask_of([accuser for accuser in set(accusers) if accuser != server]))


def text_of(reason: SuspicionReason, count: int, others: Sequence[int], detail: str, outvoted: bool = False) -> str:
    """Describe a finding in words, to be printed after the server's number.

    ``outvoted`` means that the server has MAC disputes with more servers than can be Byzantine.
    """
    who = "one of the two lies, but it is unknown which"
    if outvoted:
        who = "too many to all be lying, so it lies"
    elif len(others) > 1:
        who = "it lies or all of these do"
    named = f"server{'s' if len(others) > 1 else ''} {', '.join(map(str, others))}"
    if reason is SuspicionReason.WRONG_ANSWER:
        last = f"; the last: {detail}" if detail else ""
        answers = "1 answer" if count == 1 else f"{count} answers"
        return f"{answers} differed from those of more than b servers for the same candidate or version{last}"
    if reason is SuspicionReason.BAD_MACS:
        return f"the MACs of its histories were refused by {named}: {who}"
    if reason is SuspicionReason.COMPLAINTS:
        return f"it refused the MACs of histories of {named}: {who}"
    if reason is SuspicionReason.MALFORMED:
        last = f", the last: {detail[:_DETAIL_MAX]}" if detail else ""
        return f"{count} malformed messages, each of which closed the connection{last}"
    if reason is SuspicionReason.WRONG_DATA:
        return f"{count} object syncs or answers sent to replicas differed from those of more than b servers"
    if reason is SuspicionReason.WRONG_BLOCK:
        return f"{count} blocks that it sent did not match their hashes"
    if reason is SuspicionReason.MISSING_BLOCKS:
        return f"it lacked {count} or more blocks that it should store: it was down, slow or full, lost them, or lies"
    if reason is SuspicionReason.FUTURE:
        return f"{count} timestamps that it sent were in the future, unless this machine's clock is wrong"
    if reason is SuspicionReason.DENIED:
        return f"{count} times it claimed to accept a record that its history lacks; repairs can also cause this"
    return f"late {count} times after seconds of silence, though connected: it is slow, stopped or not replying"
