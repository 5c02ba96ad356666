"""Bytes that say which call has written them, so that any other byte among them shows."""

import re
from random import Random

_HEAD = re.compile(rb"<([\w.]+) (\d{1,7})>")


def record(name: str, size: int) -> bytes:
    return f"<{name} {size}>".encode() + Random(name).randbytes(size)


def parse(data: bytes) -> tuple[list[str], str]:
    """The names of the records at the start, and what follows them: nothing, "a part" of one, or something wrong."""
    names = []
    at = 0
    while head := _HEAD.match(data, at):
        whole = record(head[1].decode(), int(head[2]))
        found = data[at : at + len(whole)]
        if found != whole:
            return names, "a part" if whole.startswith(found) else f"a damaged {head[0].decode()} at {at}"
        names.append(head[1].decode())
        at += len(whole)
    if re.fullmatch(rb"<[\w.]*( \d*)?", data[at:]):
        return names, "a part"
    return names, f"{data[at : at + 20]!r} at {at}" if data[at:] else ""
