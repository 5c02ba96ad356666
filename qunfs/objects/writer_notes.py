"""Two *notes* that writers leave in a file's attributes for other clients (file-layer.md).

The loss note records that written data was lost.  The pause note asks other writers to wait briefly.

The notes are stored in the two words of the device number, which a regular file does not otherwise use, so every answer
with attributes includes them.  Programs see neither note, and setting one changes no timestamp.

The flag which shows that local contents are on their disk is set in the same way, but is a part of the generation.
"""

from typing import Final

from qunfs.objects.argument_types import Nothing, fields, one_of
from qunfs.objects.codes import REPLICATED, VERSION_SYNCED, ftype3, nfsstat3
from qunfs.objects.invocation import Invocation, Node, Refusal, update
from qunfs.objects.permissions import require_write
from qunfs.objects.state import Attributes
from qunfs.protocol.model.protocol_numbers import LATE_SYNCS

NOTE: Final = "attr.note"
NOTE_SYNCED: Final = "attr.synced"

PAUSE_MS_MAX: Final = 10_000
AUTHOR_BITS: Final = 24
"""Width of the id of the writer that marked a file as having lost data.  It is stored above the 8-bit status."""

CUT_SHORT: Final = 0xFF
"""Data-loss status meaning that a mount died before it committed the file's last writes.

It only stops the file from being renamed over another, so that logrotate still works after a crash.
"""

_REGULAR: Final = int(ftype3.NF3REG)
_LOSSES: Final = (0, int(nfsstat3.NFS3ERR_IO), int(nfsstat3.NFS3ERR_NOSPC), int(nfsstat3.NFS3ERR_DQUOT), CUT_SHORT)


@update(NOTE, fields((Nothing, int), int, int))
def note(call: Invocation) -> None:
    """Set or clear a file's two notes to other clients: that it has lost data, and that writers should pause.

    The argument is (loss status, author, pause in milliseconds).  The status is the error that caused the loss, and
    None leaves the loss note unchanged.  The author is a number that the writer chooses.  Status 0 clears the loss note
    if only this author has set it, or if the author is 0.

    The file keeps the longest pause that was requested.  To clear it, a caller passes that pause with a minus sign.
    """
    loss, author, pause_ms = call.argument
    attributes = call.node(call.only).attributes
    is_valid = is_loss_status(loss or 0) and 0 <= author < 1 << AUTHOR_BITS and abs(pause_ms) <= PAUSE_MS_MAX
    if attributes.type != _REGULAR or not is_valid:
        raise Refusal(nfsstat3.NFS3ERR_INVAL)
    require_write(attributes, call.credentials)
    loss_note, old_pause_ms = attributes.rdev
    is_only_author = loss_note == 0 or loss_note >> 8 == author
    if loss == CUT_SHORT:
        loss_note = loss_note or loss
    elif loss:
        recorded_author = author if is_only_author else 0
        loss_note = loss | recorded_author << 8
    elif loss == 0 and (is_only_author or author == 0):
        loss_note = 0
    attributes.rdev = (loss_note, 0 if old_pause_ms == -pause_ms else max(old_pause_ms, pause_ms))


@update(NOTE_SYNCED, one_of(int), version=LATE_SYNCS)
def note_synced(call: Invocation) -> None:
    """Flag a version of local contents as synced.  Refuse with REMOTE if the file has another version."""
    attributes = call.node(call.only).attributes
    if attributes.type != _REGULAR or attributes.store in (b"", REPLICATED):
        raise Refusal(nfsstat3.NFS3ERR_INVAL)
    require_write(attributes, call.credentials)
    if attributes.generation | VERSION_SYNCED != call.argument | VERSION_SYNCED:
        raise Refusal(nfsstat3.NFS3ERR_REMOTE)
    attributes.generation |= VERSION_SYNCED


def loss_note_only(attributes: Attributes) -> Attributes:
    """Return attributes as a backup keeps them: with a file's loss status, but without its author and the pause.

    Those two concern only the writers that are running.  ``attributes`` is changed in place.
    """
    if attributes.type == _REGULAR:
        loss = attributes.rdev[0] & 0xFF
        attributes.rdev = (loss if is_loss_status(loss) else 0, 0)
    return attributes


def is_loss_status(loss: int) -> bool:
    """Return whether a number is 0, or a status with which a file can be marked."""
    return loss in _LOSSES


def refusal_for(loss: int, replaces: bool) -> nfsstat3:
    """Return the error for linking or renaming a file that is marked with the data-loss status ``loss``.

    Return NFS3_OK if that is allowed.  ``replaces`` is true if the new name is taken from another file.
    """
    if loss == CUT_SHORT:
        return nfsstat3.NFS3ERR_IO if replaces else nfsstat3.NFS3_OK
    return nfsstat3(loss)


def require_whole(node: Node, replaces: bool = False) -> None:
    """Refuse to give a new name to a file that has lost data, with the status that caused the loss."""
    loss = node.attributes.rdev[0] & 0xFF
    if loss and node.attributes.type == _REGULAR:
        status = refusal_for(loss, replaces)
        if status is not nfsstat3.NFS3_OK:
            raise Refusal(status)
