"""Read and write stored JSON as typed records.

A record is a ``msgspec.Struct`` whose annotations state its types and bounds, so no reader checks a shape by hand.
Unknown keys are ignored, which lets a later release add some.  A ``Path`` is stored as its bytes, read as UTF-8, so
that it means the same in every locale.

msgspec refuses the lone surrogates that such paths can have.  So the standard library prints the text, and parses what
msgspec has refused.
"""

import json
import os
from contextlib import suppress
from pathlib import Path
from typing import Annotated, Any, Final

import msgspec

Natural = Annotated[int, msgspec.Meta(ge=0, le=(1 << 63) - 1)]
"""A count, a size or a time, which fits a signed 64-bit integer."""
_ITEMS_MAX: Final = 4096
"""Maximum items to read from a list: a cluster's limit on clients.  It bounds the time that a forged list costs."""


class BadRecord(ValueError):
    """Stored data is not JSON, or does not fit the type of its record."""


def load[T](kind: type[T], data: bytes | str) -> T:
    """Parse JSON as a record of the given type.  Raises BadRecord."""
    try:
        parsed = msgspec.json.decode(data)
    except ValueError, RecursionError:
        try:
            parsed = json.loads(data)
        except (ValueError, RecursionError) as error:
            raise BadRecord(str(error)) from error
    return convert(kind, parsed)


def convert[T](kind: type[T], parsed: object) -> T:
    """Return a value that is already parsed, such as a part of a record, as the given type.  Raises BadRecord."""
    try:
        return msgspec.convert(parsed, kind, dec_hook=_decoded)
    except (ValueError, RecursionError) as error:
        raise BadRecord(str(error)) from error


def valid_items[T](kind: type[T], items: object) -> list[T]:
    """Return the items of a parsed list that fit the given type, up to a limit.  Anything but a list has none."""
    valid = []
    for item in items[:_ITEMS_MAX] if isinstance(items, list | tuple) else ():
        with suppress(BadRecord):
            valid.append(convert(kind, item))
    return valid


def save(record: object) -> bytes:
    """Return a record as one line of JSON, in ASCII and without a line end."""
    return json.dumps(msgspec.to_builtins(record, enc_hook=stored_path)).encode()


def _decoded(kind: type, value: Any) -> object:
    """Convert a value to one of the types that msgspec does not know."""
    if kind is object:
        return value
    if kind is not Path or not isinstance(value, str) or "\0" in value:
        raise ValueError("Expected a path")
    return Path(local_path(value))


def stored_path(path: Path | str) -> str:
    """Return the text that stands for a path in a record."""
    return os.fsencode(path).decode(errors="surrogateescape")


def local_path(stored: str) -> str:
    """Return the path for which the text in a record stands, in this process's locale."""
    return os.fsdecode(stored.encode(errors="surrogateescape"))
