"""TOML as editors save it and as it comes out of a mail."""

import json
import re
import tomllib
from typing import Any, Final

_PLAIN: Final = str.maketrans("\u00a0\u202f\u201c\u201d\u201e\u2018\u2019", '  """\'\'', "\ufeff\u200b\x1a")
"""Fixed spaces, typographic quotes, and marks that nobody sees."""
_BOOLEAN: Final = r"(?im)=[ \t]*(true|false)(?=[ \t]*(#|$))"
_ENDLESS_KEY: Final = r"""(?m)^[ \t\[]*+(?:(?:[\w-]++|"[^"\n]*+"|'[^'\n]*+')[ \t]*+\.[ \t]*+){100}"""
"""Time and memory for parsing a dotted key grow with the square of its parts."""


def decoded(saved: bytes) -> str:
    """From UTF-8, UTF-16 or UTF-32, with any line ends.

    All values are ASCII, so what an 8-bit encoding has beyond that is in a comment, or is refused with its field.
    """
    return _with_newlines(saved.decode(json.detect_encoding(saved), "replace"))


def editable(saved: bytes) -> str:
    """Return a file that :func:`parsed` accepts as valid TOML, keeping the bytes of comments in an 8-bit encoding."""
    encoding = json.detect_encoding(saved)
    text = _with_newlines(saved.decode(encoding, "surrogateescape" if encoding.startswith("utf-8") else "replace"))
    try:
        tomllib.loads(text)
    except tomllib.TOMLDecodeError:
        text = re.sub(r"(?m)^[^#\n]+|\x1a", lambda code: _tidied(code[0]), text)
    return text.removesuffix("\n") + "\n"


def encoded_like(saved: bytes, text: str) -> bytes:
    """Encode a text with the encoding, byte order mark and prevailing line ends of a saved file."""
    encoding = json.detect_encoding(saved)
    original = saved.decode(encoding, "replace")
    if 2 * original.count("\r\n") > original.count("\n"):
        text = text.replace("\n", "\r\n")
    return text.encode(encoding, "surrogateescape")


def _tidied(text: str) -> str:
    return re.sub(_BOOLEAN, lambda found: found[0].lower(), text.translate(_PLAIN))


def _with_newlines(text: str) -> str:
    return re.sub(r"\r+\n?", lambda found: "\n" * (1 if found[0][-1] == "\n" else len(found[0])), text)


def parsed(saved: bytes) -> dict[str, Any]:
    """Only what is not TOML as it stands is tidied.  Raises ValueError."""
    text = decoded(saved)
    if not text.strip():
        raise ValueError("it is empty")
    if re.search(_ENDLESS_KEY, text):
        raise ValueError("a key has more than 100 parts")
    try:
        fields = tomllib.loads(text)
    except tomllib.TOMLDecodeError:
        fields = tomllib.loads(_tidied(text))
    repr(fields)  # fails here, and not in a complaint, if a hexadecimal number has thousands of digits
    return fields
