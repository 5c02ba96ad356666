"""What a client believes of a quorum's replies: the value of a read, and the time that a write must exceed."""

from qunfs.protocol.model.limits import DEFAULT_LIMITS
from qunfs.registers.records import NEVER_WRITTEN, Verifier, has_its_value, is_signed, latest_time, time_of
from qunfs.registers.variants import Variant


def record_read(variant: Variant, key: bytes, records: list[bytes], verifier: Verifier, wall_ns: int) -> bytes | None:
    """The newest record that has enough witnesses; None, the paper's ⊥, when there is none."""
    newest_first = sorted(records, reverse=True)
    if variant.self_verifying:
        for record in _not_outdated(variant, newest_first):
            if record == NEVER_WRITTEN or (has_its_value(key, record) and _is_genuine(key, record, verifier, wall_ns)):
                return record
        return None
    others = variant.witnesses() - 1
    for place in range(len(newest_first) - others):
        if newest_first[place] == newest_first[place + others]:
            return newest_first[place]
    return None


def time_to_exceed(variant: Variant, key: bytes, heads: list[bytes], verifier: Verifier, wall_ns: int) -> int:
    """A time that no complete write is later than, and that no server can have made up."""
    newest_first = sorted(heads, reverse=True)
    reached = min(_time_of_a_correct_server(variant, newest_first), _latest_anywhere(wall_ns))
    if variant.self_verifying:
        for head in newest_first:
            if time_of(head) > reached and _is_genuine(key, head, verifier, wall_ns):
                return time_of(head)
    return reached


def _time_of_a_correct_server(variant: Variant, newest_first: list[bytes]) -> int:
    """One has reached the (f+1)-th greatest.  That needs no signature, which may be of a key that is not known here."""
    return time_of(newest_first[variant.f]) if len(newest_first) > variant.f else 0


def _not_outdated(variant: Variant, newest_first: list[bytes]) -> list[bytes]:
    """What more than f servers have something newer than is old, even if that was signed with a key that is gone."""
    return newest_first[: variant.f + 1]


def _is_genuine(key: bytes, record: bytes, verifier: Verifier, wall_ns: int) -> bool:
    """A malevolent writer can sign any time, and have a malevolent server show what no correct one takes."""
    return time_of(record) <= _latest_anywhere(wall_ns) and is_signed(key, record, verifier)


def _latest_anywhere(wall_ns: int) -> int:
    """The bound of the correct server whose clock is furthest ahead."""
    return latest_time(wall_ns + DEFAULT_LIMITS.client_time_window_ns)
