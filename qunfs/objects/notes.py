"""What the writers of a file tell each other (file-layer.md): that bytes were lost, and that one wants a pause.

Both notes lie in the words of the device number, which no other method uses in a regular file.  So every answer with
attributes brings them.  Programs see neither, and no time moves.
"""

from typing import Final

from qunfs.objects.argument_types import Nothing, fields
from qunfs.objects.codes import ftype3, nfsstat3
from qunfs.objects.invocation import Invocation, Node, Refusal, update
from qunfs.objects.permissions import require_write

NOTE: Final = "attr.note"

PAUSE_MS_MAX: Final = 10_000
AUTHOR_BITS: Final = 24
"""The first word has the author of a loss's note above its status."""

CUT_SHORT: Final = 0xFF
"""In place of a status: a mount has ended without the file's last writes.  It keeps the file only from replacing
another, so that logrotate goes on after a crash."""

_REGULAR: Final = int(ftype3.NF3REG)
_LOSSES: Final = (0, int(nfsstat3.NFS3ERR_IO), int(nfsstat3.NFS3ERR_NOSPC), int(nfsstat3.NFS3ERR_DQUOT), CUT_SHORT)


@update(NOTE, fields((Nothing, int), int, int))
def note(call: Invocation) -> None:
    """Set (the status for which bytes were lost, author, milliseconds of a pause); status None leaves a loss alone.

    An author, a number of its own choice, takes a loss back with status 0 if no other has noted one.  Author 0 takes
    back any.  The longest pause stays, until its negative takes it back.
    """
    loss, author, pause_ms = call.argument
    attributes = call.node(call.only).attributes
    is_sound = (loss or 0) in _LOSSES and 0 <= author < 1 << AUTHOR_BITS and abs(pause_ms) <= PAUSE_MS_MAX
    if attributes.type != _REGULAR or not is_sound:
        raise Refusal(nfsstat3.NFS3ERR_INVAL)
    require_write(attributes, call.credentials)
    word, old_pause_ms = attributes.rdev
    is_alone = word == 0 or word >> 8 == author
    if loss == CUT_SHORT:
        word = word or loss
    elif loss:
        word = loss | (author << 8 if is_alone else 0)
    elif loss == 0 and (is_alone or author == 0):
        word = 0
    attributes.rdev = (word, 0 if old_pause_ms == -pause_ms else max(old_pause_ms, pause_ms))


def refusal_for(loss: int, replaces: bool) -> nfsstat3:
    """Of a new name for a file with this note."""
    if loss == CUT_SHORT:
        return nfsstat3.NFS3ERR_IO if replaces else nfsstat3.NFS3_OK
    return nfsstat3(loss)


def require_whole(node: Node, replaces: bool = False) -> None:
    """Refuse with the reason of a file's loss: it gets no new name."""
    loss = node.attributes.rdev[0] & 0xFF
    if loss and node.attributes.type == _REGULAR:
        status = refusal_for(loss, replaces)
        if status is not nfsstat3.NFS3_OK:
            raise Refusal(status)
