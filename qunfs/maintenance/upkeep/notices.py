"""Status notices: signed JSON objects that are published in registers, the small named values that replicas store.

Any client with write access can write any register, and a read does not reveal the writer.  So a notice starts with its
own signature, over the register's name and the JSON text.  The signing client may still be lying.
"""

import time
from typing import Final, Literal

from msgspec import Struct, structs

from qunfs.base import records
from qunfs.base.formatting import plain
from qunfs.base.records import BadRecord, Natural
from qunfs.client.driver.registers import Registers
from qunfs.protocol.model.errors import LocalError
from qunfs.protocol.model.limits import DEFAULT_LIMITS
from qunfs.registers.client import Unsettled
from qunfs.registers.records import SIGNATURE_BYTES

_TEXT_MAX: Final = 300


class Printable(Struct, frozen=True):
    """A record that another client may have written.  Its strings are truncated, and made safe to print."""

    def __post_init__(self) -> None:
        for name, value in structs.asdict(self).items():
            if isinstance(value, str):
                structs.force_setattr(self, name, printable(value))


class Notice(Printable, frozen=True, kw_only=True):
    """The base class of notices, with the signer and the time, which :func:`post` fills in."""

    client: str = ""
    at: Natural = 0


def printable(text: str) -> str:
    """Return a text as a :class:`Printable` holds it."""
    return plain(text)[:_TEXT_MAX]


async def post(registers: Registers, name: str, client: str, notice: Notice) -> None:
    """Sign a status notice and store it on the replicas under ``name``.  May raise QunfsError."""
    text = records.save(structs.replace(notice, client=client, at=int(time.time())))
    await registers.write(name, registers.signatures.sign(_signed(name, text)) + text)


async def read[T: Notice](registers: Registers, name: str, kind: type[T]) -> T | Literal[False] | None:
    """Return the status notice that the replicas store under ``name``, or None if none was ever written.

    Return False unless the notice is authentic and fits its type.
    """
    try:
        value = await registers.read(name)
    except Unsettled:  # No valid value could be read, for example because the writer's keys were replaced.
        return False
    if value is None:
        return None
    signature = value[:SIGNATURE_BYTES]
    text = value[SIGNATURE_BYTES:]
    try:
        notice = records.load(kind, text)
        writer = registers.cluster.client(notice.client)
    except BadRecord, LocalError:
        return False
    # A client that is confined to a volume may report only on its own mounts.  Otherwise it could hide the losses that
    # a scrub has found.
    if writer.volume and not name.startswith(f"mounts/{writer.name}/"):
        return False
    is_genuine = registers.signatures.verifies(writer.index, _signed(name, text), signature)
    return notice if is_genuine and notice.at and is_past(notice.at) else False


def is_past(seconds: int) -> bool:
    """Return whether a timestamp is not in the future, allowing for the permitted clock skew."""
    return seconds <= time.time() + DEFAULT_LIMITS.client_time_window_ns / 1e9


def _signed(name: str, text: bytes) -> bytes:
    return b"notice 1\0" + name.encode() + b"\0" + text
