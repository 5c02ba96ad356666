"""The second release's helper for parsing the results of updates that a write-back mount had queued."""

from qunfs.nfs.calls import parse_answer


def removed_by(answer: bytes) -> list[int]:
    """Return the objects whose last name an update removed, or an empty list if its answer is empty."""
    return list(parse_answer(answer).removed()) if answer else []
