"""Read and write stored JSON as typed records.

A record is a ``msgspec.Struct`` whose annotations state its types and bounds, so no reader checks a shape by hand.
Unknown keys are ignored, which lets a later release add some.  A ``Path`` is stored as its bytes, read as UTF-8, so
that it means the same in every locale.

The standard library parses and prints the text, because msgspec refuses the lone surrogates that such paths can have.
"""

import json
import os
from pathlib import Path
from typing import Any

import msgspec


class BadRecord(ValueError):
    """Stored data is not JSON, or does not fit the type of its record."""


def load[T](kind: type[T], data: bytes | str) -> T:
    """Parse JSON as a record of the given type.  Raises BadRecord."""
    try:
        return msgspec.convert(json.loads(data), kind, dec_hook=_path_from)
    except (ValueError, RecursionError) as error:
        raise BadRecord(str(error)) from error


def save(record: object) -> bytes:
    """Return a record as one line of JSON, in ASCII and without a line end."""
    return json.dumps(msgspec.to_builtins(record, enc_hook=_text_of)).encode()


def _path_from(kind: type, text: Any) -> Path:
    if kind is not Path or not isinstance(text, str) or "\0" in text:
        raise ValueError("Expected a path")
    return Path(os.fsdecode(text.encode(errors="surrogateescape")))


def _text_of(path: Path) -> str:
    return os.fsencode(path).decode(errors="surrogateescape")
