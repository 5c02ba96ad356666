"""Updates from an earlier mount's journal must not undo what others have done since.

An update of names says what it expects to find, and replicas refuse it otherwise.  One of attributes does not.
"""

import logging
import os
from typing import Final

import msgpack

from qunfs.delegation.backlog import Backlog
from qunfs.delegation.conflicts import describe
from qunfs.nfs.calls import changes_of
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import NO_CHANGE
from qunfs.objects.attributes import parse_changes
from qunfs.protocol.model.operation import Credentials, Operation
from qunfs.protocol.model.packing import pack

log = logging.getLogger(__name__)

_LATER_NS: Final = 20_000_000
"""The mount's own earlier updates can have moved a ctime ahead by a tick of the kernel's clock."""
_SETATTR: Final = "attr.setattr"
_REFUSED: Final = pack((changes_of(NO_CHANGE), 0))
"""The argument of a SETATTR whose guard never holds."""


async def void_overtaken(backlog: Backlog, service: MetadataService) -> None:
    """Have replicas refuse each change of attributes whose object has been changed later.

    They keep their places, since they may be in a chain that has run; then the replicas repeat their answer.
    """
    own = Credentials(os.getuid(), os.getgid())
    for entry in backlog.entries:
        old = entry.member
        if _overwrites(old):
            now = (await service.getattr(own, old.home)).obj_attributes
            if now is not None and now.ctime > old.client_time + _LATER_NS:
                log.warning("%s is not sent again: the object has been changed since", describe(old))
                entry.member = Operation(
                    old.objects,
                    old.types,
                    _SETATTR,
                    old.version,
                    _REFUSED,
                    old.credentials,
                    old.client_time,
                    old.home,
                    lease=old.lease,
                )


def _overwrites(member: Operation) -> bool:
    """A report of writes is due whatever has happened since, like that of a file which is closed late."""
    if member.method != _SETATTR:
        return member.method in ("attr.setxattr", "attr.removexattr")
    changes = parse_changes(msgpack.unpackb(member.argument, use_list=False)[0])
    return not changes.wrote or (changes.mode, changes.uid, changes.gid) != (None, None, None)
