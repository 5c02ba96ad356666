"""Choose, from a quorum's replies, the value that a read returns and the timestamp that a write must exceed.

``RegisterClient`` does both.  :func:`record_to_copy` makes the same choice for a register that is copied to other
servers.  ``heads`` are records without their values (:mod:`.records`).

A reader takes the greatest timestamp that f+1 servers report with the same value.  For signed data, it takes the
greatest validly signed one among the f+1 greatest.  One of those is a correct server's, so anything lower is old.  A
signature covers the cluster, the register, the timestamp and the value.

A writer must exceed every complete write, but liars could drive timestamps arbitrarily high.  So it trusts only the
(f+1)-th greatest, and greater ones that are signed.  A malicious writer can sign any time, so servers refuse one that
is too far ahead of their clock, and clients ignore one that no correct server can have accepted.
"""

from qunfs.protocol.model.limits import DEFAULT_LIMITS
from qunfs.registers.records import (
    NEVER_WRITTEN,
    Verifier,
    WriterRights,
    has_its_value,
    is_signed,
    latest_time,
    time_of,
    writer_of,
)
from qunfs.registers.variants import Variant


def record_read(variant: Variant, key: bytes, records: list[bytes], verifier: Verifier, wall_ns: int) -> bytes | None:
    """Return the newest record that is validly signed or reported by f+1 servers, as the protocol variant requires.

    Return None if there is no such record.
    """
    newest_first = sorted(records, reverse=True)
    if variant.self_verifying:
        for record in _not_outdated(variant, newest_first):
            if record == NEVER_WRITTEN or (has_its_value(key, record) and _is_genuine(key, record, verifier, wall_ns)):
                return record
        return None
    return _newest_agreed(newest_first, variant.witnesses())


def record_to_copy(
    variant: Variant, key: bytes, records: list[bytes], verifier: Verifier, rights: WriterRights, wall_ns: int
) -> tuple[bytes, bool]:
    """Return the record that a copy of a register gets, or NEVER_WRITTEN, and whether readers will accept it.

    A signed record that f+1 servers report is copied even if its writer's key or rights are gone.  Otherwise a register
    that cannot be verified would turn into one that was never written.
    """
    sound = [record if _is_storable(key, record, rights, wall_ns) else NEVER_WRITTEN for record in records]
    if variant.self_verifying:
        allowed = [record if record and rights.allows(writer_of(record), key) else NEVER_WRITTEN for record in sound]
        signed = record_read(variant, key, allowed, verifier, wall_ns)
        if signed:
            return signed, True
    agreed = _newest_agreed(sorted(sound, reverse=True), variant.f + 1)
    return agreed or NEVER_WRITTEN, not variant.self_verifying


def _is_storable(key: bytes, record: bytes, rights: WriterRights, wall_ns: int) -> bool:
    """Return whether some correct server could have accepted a record."""
    if not record or not rights.has_existed(writer_of(record)):
        return False
    return time_of(record) <= _latest_anywhere(wall_ns) and has_its_value(key, record)


def _newest_agreed(newest_first: list[bytes], witnesses: int) -> bytes | None:
    """Return the newest record that occurs at least ``witnesses`` times, or None."""
    others = witnesses - 1
    for place in range(len(newest_first) - others):
        # The list is sorted, so if these two are equal, all records between them are too.
        if newest_first[place] == newest_first[place + others]:
            return newest_first[place]
    return None


def time_to_exceed(variant: Variant, key: bytes, heads: list[bytes], verifier: Verifier, wall_ns: int) -> int:
    """Return a logical time that is at least that of every complete write, and that no server can have forged."""
    newest_first = sorted(heads, reverse=True)
    reached = min(_time_of_a_correct_server(variant, newest_first), _latest_anywhere(wall_ns))
    if variant.self_verifying:
        for head in newest_first:
            if time_of(head) > reached and _is_genuine(key, head, verifier, wall_ns):
                return time_of(head)
    return reached


def _time_of_a_correct_server(variant: Variant, newest_first: list[bytes]) -> int:
    """Return the (f+1)-th greatest time, which at least one correct server has reached.

    This needs no signature check, which could fail because this client does not know the writer's key.
    """
    return time_of(newest_first[variant.f]) if len(newest_first) > variant.f else 0


def _not_outdated(variant: Variant, newest_first: list[bytes]) -> list[bytes]:
    """Return the f+1 newest records.

    Any other record is outdated, even if the newer ones were signed with a key that has since been removed.
    """
    return newest_first[: variant.f + 1]


def _is_genuine(key: bytes, record: bytes, verifier: Verifier, wall_ns: int) -> bool:
    """Return whether a record has a valid signature and a time that some correct server would accept.

    A malevolent writer can sign any time, and a malevolent server can report a record that correct servers refuse.
    """
    return time_of(record) <= _latest_anywhere(wall_ns) and is_signed(key, record, verifier)


def _latest_anywhere(wall_ns: int) -> int:
    """Return the highest logical time that the correct server with the fastest clock could accept."""
    return latest_time(wall_ns + DEFAULT_LIMITS.client_time_window_ns)
