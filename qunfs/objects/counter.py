"""A replicated counter, for benchmarks and tests: the example object of the Query/Update paper (section 5.2)."""

from collections.abc import Mapping
from typing import Final

import msgpack

from qunfs.objects.argument_types import NO_ARGUMENT, Nothing, Shapes, one_of, shape_of
from qunfs.objects.ids import COUNTERS_MAX, FIRST_COUNTER
from qunfs.objects.registry import REGISTRY
from qunfs.objects.state import ATTRIBUTES_ROW, GENERATION_ROW
from qunfs.protocol.model.methods import MethodFailed, ObjectView
from qunfs.protocol.model.operation import Context
from qunfs.protocol.model.packing import pack
from qunfs.protocol.model.removal import removed_at

_VALUE_ROW: Final = b"n"
_VALUE_MAX: Final = (1 << 63) - 1
_STEP: Final = one_of(Nothing, int)
_unpack: Final = msgpack.unpackb

# A counter outside this range of ids counts against its client's limit on abandoned records.
REGISTRY.places[_VALUE_ROW] = (FIRST_COUNTER, FIRST_COUNTER + COUNTERS_MAX)


@REGISTRY.update("counter.increment")
def increment(views: Mapping[int, ObjectView], context: Context) -> bytes | MethodFailed:
    """Add the argument (1 if it is None) to the counter, and return the new value.

    Fail if the result would be negative or exceed a signed 64-bit integer.
    """
    view = _only(views, context, _STEP)
    step: int = 1 if context.argument is None else context.argument
    old = _value(view)
    value = old + step
    if not 0 <= value <= _VALUE_MAX:
        return MethodFailed(pack(old))
    row = pack(value)
    view.put(_VALUE_ROW, row)
    return row


@REGISTRY.query("counter.fetch")
def fetch(views: Mapping[int, ObjectView], context: Context) -> bytes:
    """Return the counter's value, which is zero until the first increment."""
    view = _only(views, context, NO_ARGUMENT)
    if removed_at(view) is not None:  # A tombstone has no type, so the usual type check does not reject it.
        raise ValueError("not a counter")
    return pack(_value(view))


def _only(views: Mapping[int, ObjectView], context: Context, takes: Shapes) -> ObjectView:
    """Return the operation's single object, after checking the argument and that the object may be a counter."""
    if shape_of(context.argument) not in takes:
        raise TypeError("not an argument of this method")
    view = views[context.objects[0]]
    if len(views) != 1:
        raise ValueError("more than one object")
    # Any client may use counters, so keep these methods off file system objects.
    if view.get(ATTRIBUTES_ROW) is not None or view.get(GENERATION_ROW) is not None:
        raise ValueError("not a counter")
    return view


def _value(view: ObjectView) -> int:
    row = view.get(_VALUE_ROW)
    return 0 if row is None else int(_unpack(row))
