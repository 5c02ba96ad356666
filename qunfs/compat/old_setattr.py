"""Earlier releases' heuristic for which times in a SETATTR mean "now". qunfs itself does not use it."""

from typing import Any, Final

from qunfs.fuse_client.attribute_requests import changes_of
from qunfs.nfs.types import SET_TO_CLIENT_TIME, fattr3, sattr3

_ABOUT_NS: Final = 10_000_000_000


def requested(
    attr: Any, fields: Any, others: fattr3 | None = None, now_ns: int = 0, *, as_owner: bool = True
) -> sattr3:
    """Convert a FUSE SETATTR into a sattr3, guessing which times mean "now".

    Without ``as_owner``, every given time means "now" and the mode is ignored.  With ``others``, times within 10 s of
    ``now_ns`` mean "now".
    """

    def time(value: Any) -> Any:
        is_now = value is not None and (not as_owner or (others is not None and abs(value - now_ns) < _ABOUT_NS))
        return SET_TO_CLIENT_TIME if is_now else value

    new = changes_of(attr, fields, others)
    return new._replace(mode=new.mode if as_owner else None, atime=time(new.atime), mtime=time(new.mtime))
