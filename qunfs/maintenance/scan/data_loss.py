"""The scan result for a file that is flagged as having lost data (qunfs/objects/writer_notes.py)."""

from typing import NamedTuple


class FileWithDataLoss(NamedTuple):
    """A file that is flagged as having lost data: its id, its printable path, and the status code of the loss."""

    obj: int
    path: str
    loss: int
