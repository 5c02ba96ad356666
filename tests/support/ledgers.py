"""The object types of the simulation: the production counter, and ledgers whose state shows what took effect.

A ledger is a list of entries; an update appends one entry to each of its objects and answers at which positions, a
fetch answers the lists.  So a version's state tells which operations it contains, each how often and in which order.
"""

from collections.abc import Mapping
from dataclasses import replace
from typing import Any, Final

import msgpack

from qunfs.objects import REGISTRY as PRODUCTION
from qunfs.protocol.model.methods import MethodFailed, ObjectView, Registry
from qunfs.protocol.model.operation import Context
from qunfs.protocol.model.read_leases import PERMISSIONS
from qunfs.protocol.model.removal import make_final, removed_at
from tests.support.reference_model import DEAD

LEDGER: Final = "ledger"
COUNTER: Final = "counter"
_LENGTH: Final = b"n"
_ENTRY: Final = b"e"

SIMULATED: Final = Registry()
"""Its objects have random ids, some of which lie among the private ones."""


def pack(value: Any) -> bytes:
    """The form of arguments and answers."""
    packed: bytes = msgpack.packb(value)
    return packed


def unpack(data: bytes) -> Any:
    """The value in an argument or answer."""
    return msgpack.unpackb(data, use_list=False)


def entries(rows: Mapping[bytes, bytes]) -> tuple[bytes, ...]:
    """The entries of a ledger's state."""
    return tuple(rows[key] for key in sorted(rows) if key.startswith(_ENTRY))


@SIMULATED.update("ledger.append", any_id=True)
def append(views: Mapping[int, ObjectView], context: Context) -> bytes:
    """Append an entry to every object; with lengths given, only if those are the lengths now."""
    entry, expected = context.argument
    lengths = tuple(_length(views[obj]) for obj in context.objects)
    if expected is not None and tuple(expected) != lengths:
        return MethodFailed(pack(("no", lengths)))
    for obj, length in zip(context.objects, lengths, strict=True):
        views[obj].put(_ENTRY + length.to_bytes(4, "big"), entry)
        views[obj].put(_LENGTH, pack(length + 1))
    return pack(("ok", lengths))


@SIMULATED.update("ledger.remove", any_id=True)
def remove(views: Mapping[int, ObjectView], context: Context) -> bytes:
    """Append an entry to every object and remove the one at some place, if any; unless one of them is removed.

    The entries stay in the final version, for the oracles.
    """
    entry, expected, place = context.argument
    if any(removed_at(view) is not None for view in views.values()):
        return MethodFailed(pack(DEAD))
    answer = append(views, Context(context.objects, (entry, expected), context.credentials, context.client_time))
    if place is not None and not isinstance(answer, MethodFailed):
        make_final(views[context.objects[place]], context.client_time)
    return answer


@SIMULATED.query("ledger.fetch")
def fetch(views: Mapping[int, ObjectView], context: Context) -> bytes:
    """The entries of every object; None for one that is removed."""
    return pack([_shown(views[obj]) for obj in context.objects])


def _shown(view: ObjectView) -> list[bytes] | None:
    return [value for _, value in view.scan(_ENTRY, b"f")] if removed_at(view) is None else None


def _length(view: ObjectView) -> int:
    row = view.get(_LENGTH)
    return 0 if row is None else int(unpack(row))


def permissions_at(length: int) -> bytes:
    """The stand-in for a ledger's permissions.  Every third entry changes them, and every sixth changes them back."""
    return pack(length // 3 % 2)


def with_read_leases(registry: Registry) -> Registry:
    """A copy of a registry in which ledgers, their permissions and counters earn read leases."""
    leasing = registry.copy()
    leasing.permissions_of = lambda view: permissions_at(_length(view))
    leasing.query(PERMISSIONS)(lambda views, context: permissions_at(_length(views[context.objects[0]])))
    leasing.leased.update(("ledger.fetch", "counter.fetch", PERMISSIONS))
    return leasing


def _adopt_counter() -> None:
    for name in ("counter.increment", "counter.fetch"):
        method = PRODUCTION.find(name, 1)
        assert method is not None
        SIMULATED.register(replace(method, any_id=True))


_adopt_counter()

NOTHING: Final[Mapping[int, Mapping[bytes, bytes]]] = {}
"""The genesis of stores whose objects all begin empty."""
