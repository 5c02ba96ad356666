"""A scan finds the files that carry a note of lost bytes (qunfs/objects/notes.py)."""

from typing import NamedTuple


class NotedFile(NamedTuple):
    """The path is fit for a terminal, and ``loss`` is the note's status."""

    obj: int
    path: str
    loss: int
