"""Decode TOML leniently, tolerating the encodings, line ends and typography that editors and email introduce."""

import re
import tomllib
from typing import Any, Final

from qunfs.base.text_files import decode

_PLAIN: Final = str.maketrans("\u00a0\u202f\u201c\u201d\u201e\u2018\u2019", '  """\'\'', "\ufeff\u200b\x1a")
"""Translation table that normalises non-breaking spaces and curly quotes, and deletes invisible characters."""
_BOOLEAN: Final = r"(?im)=[ \t]*(true|false)(?=[ \t]*(#|$))"
_OVERLONG_KEY: Final = r"""(?m)^[ \t\[]*+(?:(?:[\w-]++|"[^"\n]*+"|'[^'\n]*+')[ \t]*+\.[ \t]*+){100}"""
"""Pattern for a dotted key with over 100 parts.  Parsing a key takes time and memory quadratic in its parts."""


def decoded(saved: bytes) -> str:
    """Decode UTF-8, UTF-16 or UTF-32, and normalise the line ends.

    Undecodable bytes are replaced.  All valid values are ASCII, so such bytes are either in a comment, or cause an
    error that names their field.
    """
    return _with_newlines(decode(saved).text)


def editable(saved: bytes) -> str:
    """Convert a file that :func:`parsed` accepts to strictly valid TOML, preserving 8-bit bytes in comments."""
    text = _with_newlines(decode(saved, keep_bytes=True).text)
    try:
        tomllib.loads(text)
    except tomllib.TOMLDecodeError:
        # Tidy each line only up to its comment.  The DOS end-of-file character is removed everywhere.
        text = re.sub(r"(?m)^[^#\n]+|\x1a", lambda code: _tidied(code[0]), text)
    return text.removesuffix("\n") + "\n"


def encoded_like(saved: bytes, text: str) -> bytes:
    """Encode a text with the encoding, byte order mark and prevailing line ends of a saved file."""
    original, encoding = decode(saved)
    if 2 * original.count("\r\n") > original.count("\n"):
        text = text.replace("\n", "\r\n")
    return text.encode(encoding, "surrogateescape")


def _tidied(text: str) -> str:
    """Replace typographic characters with plain ones, and lower-case the booleans."""
    return re.sub(_BOOLEAN, lambda found: found[0].lower(), text.translate(_PLAIN))


def _with_newlines(text: str) -> str:
    """Convert all line ends to LF.  Any number of CRs before an LF count as one line end, and other CRs as one each."""
    return re.sub(r"\r+\n?", lambda found: "\n" * (1 if found[0][-1] == "\n" else len(found[0])), text)


def parsed(saved: bytes) -> dict[str, Any]:
    """Parse TOML, and retry with normalised typography only if it is invalid as written.  Raises ValueError."""
    text = decoded(saved)
    if not text.strip():
        raise ValueError("it is empty")
    if re.search(_OVERLONG_KEY, text):
        raise ValueError("a key has more than 100 parts")
    try:
        fields = tomllib.loads(text)
    except tomllib.TOMLDecodeError:
        fields = tomllib.loads(_tidied(text))
    repr(fields)  # If a hexadecimal number has thousands of digits, fail here and not while formatting an error.
    return fields
