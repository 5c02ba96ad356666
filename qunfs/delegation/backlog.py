"""Updates that are acknowledged and not yet at the replicas, and the journal from which the next mount sends them.

They leave in order, one CHAIN at a time.  Each chain is noted with its session and sequence number before it is sent.
So whoever finds the journal sends the same chain again, and it still takes effect once.
"""

from collections import deque
from collections.abc import Sequence
from dataclasses import replace
from typing import Any, Final, NamedTuple, Protocol

import msgpack

from qunfs.delegation.commits import NEVER, stamped
from qunfs.delegation.conflicts import with_stake
from qunfs.objects.revocations import unless_revoked
from qunfs.protocol.client.group import Group
from qunfs.protocol.model.lease import LEASE_TYPE, home_of_chains
from qunfs.protocol.model.operation import CHAIN, Call, Operation, parse_operation_untrusted
from qunfs.protocol.model.packing import pack

_UPDATE: Final = 0
_SENDING: Final = 1
_DONE: Final = 2
_FOLDED: Final = 3
"""It holds the record of an update that takes the place of the last one of its file."""
_BARRED: Final = 6
_COMMIT: Final = 7
"""An update with blocks."""
_REPEATED: Final = 8
"""It holds the record of an append that takes the place of the first entry."""
_JOURNAL_BYTES: Final = 1024 * 1024
"""After so many new bytes the journal is written anew, without what is done."""


class Journal(Protocol):
    """Records that survive the process.  Both methods do all or nothing, and say which."""

    def append(self, record: bytes) -> bool:
        """Add a record."""

    def rewrite(self, records: Sequence[bytes]) -> bool:
        """Have these records instead of all."""


class _Sending(NamedTuple):
    """The chain that may have taken effect.  Its home, as in journals 1 and 2, and its time default to the first's."""

    session: bytes
    sequence: int
    length: int
    home: int = 0
    since: int = 0


class Entry:
    """A gathered update; ``answer`` is what its caller was told, if that is known."""

    __slots__ = (
        "answer",
        "appended",
        "before",
        "blocks",
        "fresh",
        "guard",
        "is_barred",
        "is_held",
        "is_overtaken",
        "load",
        "member",
        "mtime",
        "since",
    )

    def __init__(self, member: Operation, fresh: frozenset[int], answer: bytes, since: float, load: int = 0) -> None:
        self.member, self.fresh, self.answer, self.since = member, fresh, answer, since
        self.load = load
        """1 if it is likely to begin a chain."""
        self.before: bytes | None = None
        """Of a SETATTR or CREATE that this mount has gathered: the attributes that it found at its home."""
        self.guard = b""
        """Of the claims under which it was made."""
        self.is_barred = False
        """Whether it is to be dropped at its turn."""
        self.mtime: int | None = None
        """If it tells of writes: the one that the file had before."""
        self.blocks: dict[bytes, bytes] | None = None
        """Of a commit: the new ones, sealed, by name."""
        self.is_held = False
        """Whether it may not leave before they are stored."""
        self.appended = b""
        """Of a commit that only appends: its bytes, sealed."""
        self.is_overtaken = False
        """Whether it is held until those are laid over the file's present end."""

    @property
    def sent(self) -> Operation:
        """As a chain has it."""
        return unless_revoked(self.guard, self.member)

    def carry(self, blocks: dict[bytes, bytes], appended: bytes) -> None:
        """Have a commit wait for its blocks."""
        self.appended = appended
        self.member, self.blocks, self.is_held = stamped(self.member, NEVER), blocks, True

    def block_bytes(self) -> int:
        return 0 if self.blocks is None else len(self.appended) + sum([len(block) for block in self.blocks.values()])


class Backlog:
    """The entries in order.  They are numbered from 1: ``done`` of them have left, and ``added`` have come."""

    def __init__(self, journal: Journal | None = None, records: Sequence[bytes] = ()) -> None:
        """``records``: what the journal held when it was opened."""
        self._journal = journal
        self.entries: Final[deque[Entry]] = deque()
        self.added = self.done = 0
        self.load = 0
        """About how many chains this mount's entries will fill."""
        self._tail = Group()
        """The last of these."""
        self.carried = 0
        """The bytes of the entries' blocks."""
        self.last_of: Final[dict[int, int]] = {}
        """By object the number of its last entry, while that is here."""
        self._sending: _Sending | None = None
        self._sequence = 0
        self._written = 0
        self._is_outdated = True
        """Whether the journal has to be written anew before it takes another record."""
        for record in records:
            self._replay(record)

    def _replay(self, record: bytes) -> None:
        fields = msgpack.unpackb(record)
        if fields[0] == _UPDATE or fields[0] == _COMMIT:
            self._enter(_entry_of(fields))
        elif fields[0] == _SENDING:
            self._sending = _Sending(*fields[1:])
        elif fields[0] == _FOLDED:
            self._replace_last(_entry_of(msgpack.unpackb(fields[1])))
        elif fields[0] == _REPEATED:
            self._replace_first(_entry_of(msgpack.unpackb(fields[1])))
        elif fields[0] == _BARRED:
            self._bar(fields[1])
        else:
            self._leave(fields[1], parse_operation_untrusted(fields[2]) if fields[2] else None)

    def add(self, entry: Entry, n: int) -> bool:
        """Take an update for n servers, unless the journal cannot keep it."""
        if not self._record(_record_of(entry)):
            return False
        last, member = self.last_unsent(), entry.sent
        if last is None or not (_travel_together(last.member, member, n) and self._tail.add(member, entry.fresh)):
            self._tail, entry.load = Group(), 1
            self._tail.add(member, entry.fresh)
        self._enter(entry)
        return True

    def last_unsent(self, obj: int = 0) -> Entry | None:
        """The last entry, or the last one of an object, unless replicas may have it."""
        place = (self.last_of.get(obj, 0) if obj else self.added) - self.done - 1
        return self.entries[place] if place >= (0 if self._sending is None else self._sending.length) else None

    def fold(self, entry: Entry) -> bool:
        """Have an update of the same objects instead of the last one of its file, if the journal can keep it."""
        if not self._record(pack((_FOLDED, _record_of(entry)))):
            return False
        self._replace_last(entry)
        return True

    def _replace_last(self, entry: Entry) -> None:
        """The directory of a CREATE may have later entries, but its file has none."""
        self.entries[min([self.last_of[obj] for obj in entry.member.objects]) - self.done - 1] = entry

    def repeat(self, commit: Operation, blocks: dict[bytes, bytes]) -> None:
        """Have another commit of the same append instead of the first entry, which the replicas have refused."""
        entry = Entry(commit, frozenset(), b"", 0.0)
        entry.carry(blocks, self.entries[0].appended)
        self._record(pack((_REPEATED, _record_of(entry))))  # if that fails, it is written anew before the next chain
        self._replace_first(entry)

    def _replace_first(self, entry: Entry) -> None:
        self.carried += entry.block_bytes() - self.entries[0].block_bytes()
        entry.load, self.entries[0] = self.entries[0].load, entry

    def _enter(self, entry: Entry) -> None:
        self.entries.append(entry)
        self.added += 1
        self.load += entry.load
        self.carried += entry.block_bytes()
        for obj in entry.member.objects:
            self.last_of[obj] = self.added

    def is_held(self) -> bool:
        """Whether the next chain waits for blocks."""
        if self._sending is None:
            return self.entries[0].is_held
        return True in [self.entries[place].is_held for place in range(self._sending.length)]

    def chain(self, session: bytes, n: int) -> Call | None:
        """What to send next to n servers; None while the journal can neither note that nor be emptied."""
        if self._sending is not None:
            return self._same_chain(self._sending)
        group, first = Group(), self.entries[0].member
        for entry in self.entries:
            if (
                entry.is_barred
                or entry.is_held
                or not (_travel_together(first, entry.member, n) and group.add(entry.sent, entry.fresh))
            ):
                break
        self._sequence += 1
        sending = _Sending(session, self._sequence, len(group.members), home_of_chains(first.lease, first.home, n))
        if not self._record(pack((_SENDING, *sending))) and not self._do_without_journal():
            return None
        self._sending = sending
        return _call_of(group, sending, True)

    def _same_chain(self, sending: _Sending) -> Call:
        group = Group()
        for place in range(sending.length):
            group.add(self.entries[place].sent, self.entries[place].fresh)
        return _call_of(group, sending, False)

    def backdate(self, since: int) -> None:
        """Give the chain an earlier time, if the journal can keep that: replicas admit none from the future."""
        if self._sending is not None and self._record(pack((_SENDING, *self._sending[:-1], since))):
            self._sending = self._sending._replace(since=since)

    def _do_without_journal(self) -> bool:
        """On a full disk an empty journal is better than one from which updates would run twice."""
        return self._journal is not None and self._journal.rewrite([])

    def is_barred(self) -> bool:
        """Whether the first entry is to be dropped now."""
        return self._sending is None and bool(self.entries) and self.entries[0].is_barred

    def bar(self, places: list[int]) -> None:
        """Have entries dropped at their turn, also by the next mount."""
        if places:
            self._record(pack((_BARRED, places)))
            self._bar(places)

    def _bar(self, places: list[int]) -> None:
        for place in places:
            self.entries[place].is_barred = True

    def finish(self, count: int, instead: Operation | None = None) -> None:
        """The chain is over: so many entries leave, and the next one may be replaced."""
        self._record(pack((_DONE, count, b"" if instead is None else instead.wire)))
        self._leave(count, instead)

    def _leave(self, count: int, instead: Operation | None) -> None:
        self._sending = None
        for _ in range(count):
            self.done += 1
            self.load -= self.entries[0].load
            self.carried -= self.entries[0].block_bytes()
            for obj in self.entries.popleft().member.objects:
                if self.last_of[obj] == self.done:
                    del self.last_of[obj]
        if instead is not None:
            self.entries[0].member = instead

    def close(self) -> list[bytes]:
        """Leave the journal alone from now on; what it must hold."""
        self._journal = None
        return self.records()

    def records(self) -> list[bytes]:
        """The least that a journal must hold."""
        records = [_record_of(entry) for entry in self.entries]
        barred = [place for place, entry in enumerate(self.entries) if entry.is_barred]
        if barred:
            records.append(pack((_BARRED, barred)))
        return records if self._sending is None else [*records, pack((_SENDING, *self._sending))]

    def _record(self, record: bytes) -> bool:
        if self._journal is None:
            return False
        if self._is_outdated or self._written > _JOURNAL_BYTES + 4 * self.carried:
            self._written, self._is_outdated = 0, not self._journal.rewrite([*self.records(), record])
        else:
            self._written += len(record)
            self._is_outdated = not self._journal.append(record)
        return not self._is_outdated


def _call_of(group: Group, sending: _Sending, is_first_try: bool) -> Call:
    call = group.call(CHAIN, sending.session, sending.sequence)
    objects = (*call.objects, (sending.home, LEASE_TYPE)) if sending.home else call.objects
    home, since = sending.home or call.home, sending.since or call.since
    return replace(call, objects=objects, home=home, since=since, is_first_try=is_first_try)


def _entry_of(fields: list[Any]) -> Entry:
    entry = Entry(parse_operation_untrusted(fields[1]), frozenset(fields[2]), b"", 0.0)
    entry.mtime = fields[3] if len(fields) > 3 else None
    if fields[0] == _COMMIT:
        entry.carry(fields[4], fields[5] if len(fields) > 5 else b"")
    elif len(fields) > 4:
        entry.guard = fields[4]
    if entry.mtime is not None or not entry.appended:  # Journals 1 and 2 have no stakes; a repeated append needs none.
        entry.member = with_stake(entry.member)
    return entry


def _record_of(entry: Entry) -> bytes:
    if entry.blocks is not None:
        commit = (_COMMIT, entry.member.wire, list(entry.fresh), entry.mtime, entry.blocks)
        return pack((*commit, entry.appended) if entry.appended else commit)
    if entry.guard:
        return pack((_UPDATE, entry.member.wire, list(entry.fresh), entry.mtime, entry.guard))
    if entry.mtime is None:
        return pack((_UPDATE, entry.member.wire, list(entry.fresh)))
    return pack((_UPDATE, entry.member.wire, list(entry.fresh), entry.mtime))


def _travel_together(first: Operation, other: Operation, n: int) -> bool:
    """Replicas refuse a whole chain for one user, and would have to fetch objects of another preferred quorum."""
    return first.credentials == other.credentials and first.home % n == other.home % n
