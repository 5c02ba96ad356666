"""The second release's helper for parsing the answers of queued updates."""

from qunfs.nfs.calls import parse_answer


def removed_by(answer: bytes) -> list[int]:
    """Return the objects whose last name an update removed, or an empty list if its answer is empty."""
    return list(parse_answer(answer).removed()) if answer else []
