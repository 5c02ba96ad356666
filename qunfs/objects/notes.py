"""What the writers of a file tell each other (file-layer.md): that bytes were lost, and that one wants a pause.

Both notes lie in the words of the device number, which no other method uses in a regular file.  So every answer with
attributes brings them.  Programs see neither, and no time moves.
"""

from typing import Final

from qunfs.objects.argument_types import Nothing, fields
from qunfs.objects.codes import ftype3, nfsstat3
from qunfs.objects.invocation import Invocation, Refusal, update
from qunfs.objects.permissions import require_write

NOTE: Final = "attr.note"

PAUSE_MS_MAX: Final = 10_000

_REGULAR: Final = int(ftype3.NF3REG)
_LOSSES: Final = (0, int(nfsstat3.NFS3ERR_IO), int(nfsstat3.NFS3ERR_NOSPC), int(nfsstat3.NFS3ERR_DQUOT))


@update(NOTE, fields((Nothing, int), (Nothing, int)))
def note(call: Invocation) -> int:
    """Set (the status for which bytes were lost, milliseconds of a pause); 0 is none, and None leaves one alone.

    The result is the first as it was.
    """
    loss, pause_ms = call.argument
    attributes = call.node(call.only).attributes
    old_loss, old_pause_ms = attributes.rdev
    if attributes.type != _REGULAR or (loss or 0) not in _LOSSES or not 0 <= (pause_ms or 0) <= PAUSE_MS_MAX:
        raise Refusal(nfsstat3.NFS3ERR_INVAL)
    require_write(attributes, call.credentials)
    attributes.rdev = (old_loss if loss is None else loss, old_pause_ms if pause_ms is None else pause_ms)
    return old_loss
