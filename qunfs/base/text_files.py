"""Decode the files that people write, in whichever Unicode encoding their editor has saved them."""

import json
from typing import NamedTuple


class Decoded(NamedTuple):
    """A file's text, without a byte order mark, and the name of its encoding."""

    text: str
    encoding: str


def decode(data: bytes, *, keep_bytes: bool = False) -> Decoded:
    """Decode UTF-8, UTF-16 or UTF-32, and replace what is invalid.  No 8-bit encoding is guessed.

    With ``keep_bytes``, bytes that are invalid in UTF-8 become surrogate escapes, so that they can be encoded again.
    """
    encoding = json.detect_encoding(data)
    errors = "surrogateescape" if keep_bytes and encoding.startswith("utf-8") else "replace"
    return Decoded(data.decode(encoding, errors), encoding)
