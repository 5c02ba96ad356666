"""Status notices: signed JSON objects that are published in registers, the small named values that replicas store.

Any client with write access can write any register, and a read does not reveal the writer.  So a notice starts with its
own signature, over the register's name and the JSON text.  The signing client may still be lying.
"""

import json
import time
from collections.abc import Mapping
from typing import Any, Final

from qunfs.base.formatting import plain
from qunfs.client.driver.registers import Registers
from qunfs.protocol.model.errors import LocalError
from qunfs.protocol.model.limits import DEFAULT_LIMITS
from qunfs.registers.client import Unsettled

_TEXT_MAX: Final = 300
_SIGNATURE_BYTES: Final = 64
_NUMBER_END: Final = 1 << 63

Notice = dict[str, Any]


async def post(registers: Registers, name: str, client: str, fields: Mapping[str, Any]) -> None:
    """Sign a status notice and store it on the replicas under ``name``, adding the fields ``client`` and ``at``.

    May raise QunfsError.
    """
    text = json.dumps({"client": client, "at": int(time.time()), **fields}).encode()
    await registers.write(name, registers.signatures.sign(_signed(name, text)) + text)


async def read(
    registers: Registers, name: str, shape: Mapping[str, type], defaults: Mapping[str, Any] | None = None
) -> Notice | None:
    """Return the status notice that the replicas store under ``name``, or None if none was ever written.

    Return an empty dictionary unless the notice is authentic and has the fields and types in ``shape``.  ``defaults``
    supplies the fields that earlier releases did not write.
    """
    try:
        value = await registers.read(name)
    except Unsettled:  # No valid value could be read, for example because the writer's keys were replaced.
        return {}
    if value is None:
        return None
    signature = value[:_SIGNATURE_BYTES]
    text = value[_SIGNATURE_BYTES:]
    try:
        notice = shaped({**(defaults or {}), **json.loads(text)}, {**shape, "client": str, "at": int})
        writer = registers.cluster.client(notice["client"])
    except ValueError, TypeError, KeyError, RecursionError, LocalError:
        return {}
    # A client that is confined to a volume may report only on its own mounts.  Otherwise it could hide the losses that
    # a scrub has found.
    if writer.volume and not name.startswith(f"mounts/{writer.name}/"):
        return {}
    is_genuine = registers.signatures.verifies(writer.index, _signed(name, text), signature)
    return notice if is_genuine and is_past(notice["at"]) else {}


def is_past(seconds: int) -> bool:
    """Return whether a timestamp is not in the future, allowing for the permitted clock skew."""
    return seconds <= time.time() + DEFAULT_LIMITS.client_time_window_ns / 1e9


def shaped(untrusted: object, shape: Mapping[str, type]) -> Notice:
    """Return only the fields that ``shape`` lists, with strings truncated and made safe to print.

    Return an empty dictionary if a field is missing, has the wrong type or is out of range.
    """
    if not isinstance(untrusted, dict) or any(type(untrusted.get(name)) is not kind for name, kind in shape.items()):
        return {}
    if any(kind is int and not 0 <= untrusted[name] < _NUMBER_END for name, kind in shape.items()):
        return {}
    texts = {name: plain(untrusted[name])[:_TEXT_MAX] for name, kind in shape.items() if kind is str}
    return {name: untrusted[name] for name in shape} | texts


def _signed(name: str, text: bytes) -> bytes:
    return b"notice 1\0" + name.encode() + b"\0" + text
