"""A *notice* is a signed JSON object in a register.

Any client that may write can write any register, and a read does not tell who did.  So a notice begins with a signature
of its own, over the register's name and the text.  Even then its client may be lying.
"""

import json
import time
from collections.abc import Mapping
from typing import Any, Final

from qunfs.driver.registers import Registers, Unsettled
from qunfs.protocol.model.errors import LocalError
from qunfs.protocol.model.limits import DEFAULT_LIMITS

_TEXT_MAX: Final = 300
_SIGNATURE_BYTES: Final = 64
_NUMBER_END: Final = 1 << 63

Notice = dict[str, Any]


async def post(registers: Registers, name: str, client: str, fields: Mapping[str, Any]) -> None:
    """Write a notice, with the fields ``client`` and ``at`` added.  Raises QunfsError."""
    text = json.dumps({"client": client, "at": int(time.time()), **fields}).encode()
    await registers.write(name, registers.signatures.sign(_signed(name, text)) + text)


async def read(
    registers: Registers, name: str, shape: Mapping[str, type], defaults: Mapping[str, Any] | None = None
) -> Notice | None:
    """Return a notice, or None if the register was never written.

    The result is empty if the register holds no genuine notice of this shape.  ``defaults`` has the fields that earlier
    releases did not write.
    """
    try:
        value = await registers.read(name)
    except Unsettled:  # as when its writer has got other keys
        return {}
    if value is None:
        return None
    signature, text = value[:_SIGNATURE_BYTES], value[_SIGNATURE_BYTES:]
    try:
        notice = shaped({**(defaults or {}), **json.loads(text)}, {**shape, "client": str, "at": int})
        writer = registers.cluster.client(notice["client"]).index
    except (ValueError, TypeError, KeyError, RecursionError, LocalError):
        return {}
    is_genuine = registers.signatures.verifies(writer, _signed(name, text), signature)
    return notice if is_genuine and is_past(notice["at"]) else {}


def is_past(seconds: int) -> bool:
    """Return whether a correct clock can have shown this time."""
    return seconds <= time.time() + DEFAULT_LIMITS.client_time_window_ns / 1e9


def shaped(untrusted: object, shape: Mapping[str, type]) -> Notice:
    """Return just the fields of a shape, with texts fit for a terminal.

    The result is empty if a field is missing or of another type.
    """
    if not isinstance(untrusted, dict) or any(type(untrusted.get(name)) is not kind for name, kind in shape.items()):
        return {}
    if any(kind is int and not 0 <= untrusted[name] < _NUMBER_END for name, kind in shape.items()):
        return {}
    return {name: _plain(untrusted[name]) if kind is str else untrusted[name] for name, kind in shape.items()}


def _plain(text: str) -> str:
    return "".join(character if character.isprintable() else "?" for character in text[:_TEXT_MAX])


def _signed(name: str, text: bytes) -> bytes:
    return b"notice 1\0" + name.encode() + b"\0" + text
