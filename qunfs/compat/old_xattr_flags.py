"""Earlier releases' way to infer XATTR_CREATE and XATTR_REPLACE from the GETXATTR that pyfuse3 makes first.

qunfs itself does not use it.
"""

import errno
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar

import pyfuse3

from qunfs.fuse_client.callers import AsSuperuser
from qunfs.nfs.types import XATTR_CREATE, XATTR_REPLACE

_implied: ContextVar[tuple[pyfuse3.RequestContext, int] | None] = ContextVar("implied", default=None)
"""The context of this task's last GETXATTR, and the flag that it implies for a SETXATTR with the same context.

The reference keeps the context alive, so that no other object can get its identity.
"""


@contextmanager
def noticing(context: pyfuse3.RequestContext) -> Iterator[None]:
    """Record the SETXATTR flag that the outcome of the GETXATTR in this block implies."""
    try:
        yield
    except pyfuse3.FUSEError as error:
        if error.errno == errno.ENODATA:
            _implied.set((context, XATTR_CREATE))
        raise
    _implied.set((context, XATTR_REPLACE))


def flag_of(context: pyfuse3.RequestContext | AsSuperuser) -> int:
    """Return the inferred flag of a SETXATTR: 0, XATTR_CREATE or XATTR_REPLACE."""
    implied = _implied.get()
    if isinstance(context, AsSuperuser):
        context = context.original
    return implied[1] if implied is not None and implied[0] is context else 0
