"""What the second release read in the answers of queued updates."""

from qunfs.nfs.calls import parse_answer


def removed_by(answer: bytes) -> list[int]:
    """The objects that have lost their last name according to an answer, if that is known."""
    return list(parse_answer(answer).removed()) if answer else []
