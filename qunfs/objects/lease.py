"""Replica methods for lease objects, and for delegating an object to a lease (docs/internals/leases.md).

Each method of a lease object answers with the lease's row after the call.  Replicas accept an update only if the lease
in it belongs to the sending client, so ``context.lease`` identifies the caller.

A *lease object* stores the state of a mount's latest lease.  Its successive leases have rising *serial numbers*,
which are even for write-back leases.  :mod:`qunfs.protocol.model.lease` defines the formats.
"""

from collections.abc import Mapping
from typing import Final

from qunfs.objects.argument_types import NO_ARGUMENT, Nothing, Shapes, fields, one_of, shape_of
from qunfs.objects.codes import nfsstat3
from qunfs.objects.invocation import Invocation, Refusal, update
from qunfs.objects.permissions import READ, SEARCH, WRITE, is_superuser, require
from qunfs.objects.registry import REGISTRY
from qunfs.objects.state import ATTRIBUTES_ROW, xattr_key
from qunfs.protocol.model.lease import (
    CHECK,
    HEARTBEAT,
    LEASE_BYTES,
    MARK_KEY,
    OPEN,
    OVERTAKE,
    RECALL,
    RETURN,
    STEP,
    TAKE,
    LeaseRow,
    LeaseState,
    WriteBackStage,
    covers,
    is_other_lease,
    next_serial,
    object_of,
    serial_of,
    unpack_lease_row,
    writes_back,
)
from qunfs.protocol.model.limits import is_misdated
from qunfs.protocol.model.methods import MethodFailed, ObjectView
from qunfs.protocol.model.operation import Context
from qunfs.protocol.model.packing import pack
from qunfs.protocol.model.protocol_numbers import PACED_MARKS

TAKEN_BYTES_MAX: Final = 32 * 1024
"""Maximum total size of the rows of an object that is to be delegated, which is about 500 directory entries.

All rows are sent in the answer, and replicas store answers.
"""

_STATE_KEY: Final = b"\x00s"
"""Key of the row with the lease's state.  The leading NUL keeps it apart from attribute and directory rows."""
_PACE_KEY: Final = b"\x00m"
"""Key of the row with the time by which an object has earned all the changes of its lease so far."""
_PACE_NS: Final = 60_000_000_000
"""Time in which an object earns one change of its lease.  A mount that works alone keeps a lease for longer."""
_AHEAD_NS: Final = 7 * _PACE_NS
"""How far an object may run ahead of that pace.  It allows eight changes in a row, as after remounts or recalls."""
_NEVER_OPENED: Final = pack((0, LeaseState.RETURNED))
_HIDDEN_ROWS: Final = xattr_key(b"trusted.")
"""Key prefix of the extended attributes that only the superuser may read."""
_SERIAL: Final = one_of(int)
_SERIAL_AND_STEPS: Final = fields(int, int)


@REGISTRY.query(CHECK)
def check(views: Mapping[int, ObjectView], context: Context) -> bytes:
    """Return the lease's current row."""
    return _row(_only(views, context, NO_ARGUMENT)).pack()


@REGISTRY.update(OPEN, grows=True)
def open_(views: Mapping[int, ObjectView], context: Context) -> bytes | MethodFailed:
    """Open the caller's lease if it has the next serial number.

    The caller must have made sure that its previous lease is over.
    """
    view = _own(views, context)
    serial = serial_of(context.lease)
    row = _row(view)
    if serial != next_serial(row.serial, writes_back(context.lease)):
        return MethodFailed(row.pack())
    return _set(view, LeaseRow(serial, int(LeaseState.OPEN), 0))


@REGISTRY.update(RECALL)
def recall(views: Mapping[int, ObjectView], context: Context) -> bytes | MethodFailed:
    """Recall the lease with the given serial number, if it is open.  Any client may do this."""
    view = _only(views, context, _SERIAL)
    row = _row(view)
    if row.serial != context.argument or row.state != LeaseState.OPEN:
        return MethodFailed(row.pack())
    return _set(view, row._replace(state=int(LeaseState.RECALLED)))


@REGISTRY.update(STEP)
def step(views: Mapping[int, ObjectView], context: Context) -> bytes | MethodFailed:
    """Advance an open write-back lease to its next stage, if its serial number and step count match the argument.

    The stages are a cycle: the holder queues updates, a reader has asked for a flush, the holder writes through.  Any
    client may advance the lease from the queuing stage.  Only the holder may advance it from the other stages.
    """
    view = _only(views, context, _SERIAL_AND_STEPS)
    row = _row(view)
    serial = context.argument[0]
    steps = context.argument[1]
    is_allowed = row.stage is WriteBackStage.QUEUING or object_of(context.lease) == context.objects[0]
    if row.serial != serial or row.steps != steps or row.state != LeaseState.OPEN or row.serial % 2 or not is_allowed:
        return MethodFailed(row.pack())
    return _set(view, row._replace(steps=row.steps + 1))


@REGISTRY.update(HEARTBEAT)
def heartbeat(views: Mapping[int, ObjectView], context: Context) -> bytes | MethodFailed:
    """Increment the heartbeat counter, to show that the holder is still sending the updates that it has queued."""
    view = _own(views, context)
    row = _row(view)
    if row.is_over(context.lease):
        return MethodFailed(row.pack())
    return _set(view, row._replace(heartbeats=row.heartbeats + 1))


@REGISTRY.update(OVERTAKE)
def overtake(views: Mapping[int, ObjectView], context: Context) -> bytes | MethodFailed:
    """Record that the caller has stopped waiting for the recalled lease with this serial number.

    Any client may do this.
    """
    view = _only(views, context, _SERIAL)
    row = _row(view)
    if row.serial != context.argument or row.state != LeaseState.RECALLED or row.is_overtaken:
        return MethodFailed(row.pack())
    return _set(view, row._replace(is_overtaken=True))


@REGISTRY.update(RETURN)
def return_(views: Mapping[int, ObjectView], context: Context) -> bytes | MethodFailed:
    """Mark the caller's lease as returned."""
    view = _own(views, context)
    row = _row(view)
    if serial_of(context.lease) != row.serial:
        return MethodFailed(row.pack())
    return _set(view, LeaseRow(row.serial, int(LeaseState.RETURNED), 0, 0, row.is_overtaken))


@update(TAKE, one_of(Nothing, bytes), grows=True)
def take(call: Invocation) -> None:
    """Delegate an object to the caller's lease.  The caller receives all its rows, so it needs permission to see them.

    A delegated object stores its lease in a row, the *mark*.  The previous holder may have queued updates that depend
    on its mark, unless another client has changed the object since.  Such a mark is replaced only if the argument names
    its lease as returned.
    """
    if not call.lease:
        raise Refusal(nfsstat3.NFS3ERR_INVAL)
    node = call.node(call.only)
    require(node.attributes, call.credentials, READ | WRITE | (SEARCH if node.attributes.is_directory else 0))
    mark = node.view.get(MARK_KEY)
    size = 0
    # A mark gets a suffix when another client changes the object, so one of exactly this length is undisturbed.
    if mark and len(mark) == LEASE_BYTES and not covers(call.lease + (call.argument or b""), mark):
        raise Refusal(nfsstat3.RETRY)
    if call.protocol >= PACED_MARKS and is_other_lease(mark, call.lease):
        _keep_pace(node.view, call.now)
    for key, value in node.view.scan(ATTRIBUTES_ROW):
        size += len(key) + len(value)
        if size > TAKEN_BYTES_MAX:
            raise Refusal(nfsstat3.NFS3ERR_TOOSMALL)
        if key.startswith(_HIDDEN_ROWS) and not is_superuser(call.credentials):
            raise Refusal(nfsstat3.NFS3ERR_ACCES)
    node.view.put(MARK_KEY, call.lease)


def _keep_pace(view: ObjectView, now: int) -> None:
    """Count a change of an object's lease, and refuse it if there have been too many.

    Others wait for every lease, so this is what keeps a malevolent holder from delaying them for ever.  The count is
    the object's, so more keys do not help it.  It chooses ``now``, but admission keeps that near the replicas' clocks.
    Dating its calls from the earliest time to the latest gains it 21 changes, once, and going back gains nothing.
    """
    earned_at = int.from_bytes(view.get(_PACE_KEY) or b"")
    # The clocks were set back.  The margin keeps a client from faking that with two times that are both admitted.
    if is_misdated(earned_at - 2 * _AHEAD_NS, now):
        earned_at = now
    if earned_at > now + _AHEAD_NS:
        raise Refusal(nfsstat3.RETRY)
    view.put(_PACE_KEY, (max(earned_at, now) + _PACE_NS).to_bytes(8))


def _only(views: Mapping[int, ObjectView], context: Context, takes: Shapes) -> ObjectView:
    if shape_of(context.argument) not in takes or len(views) != 1:
        raise TypeError("not a call of this method")
    return views[context.objects[0]]


def _own(views: Mapping[int, ObjectView], context: Context) -> ObjectView:
    """Return the operation's single object, after checking that it is the caller's own lease object."""
    if object_of(context.lease) != context.objects[0]:
        raise ValueError("not the caller's lease object")
    return _only(views, context, NO_ARGUMENT)


def _row(view: ObjectView) -> LeaseRow:
    return unpack_lease_row(view.get(_STATE_KEY) or _NEVER_OPENED)


def _set(view: ObjectView, row: LeaseRow) -> bytes:
    packed = row.pack()
    view.put(_STATE_KEY, packed)
    return packed
