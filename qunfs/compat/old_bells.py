"""How the third release told bells from other lease objects."""

from qunfs.protocol.model.lease import BELL_TAG, is_lease_object


def is_bell(obj: int) -> bool:
    """Whether an id is that of a client's bell."""
    return is_lease_object(obj) and obj.to_bytes(8, "big").endswith(BELL_TAG)
