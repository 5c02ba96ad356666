"""A commit that has lost must read and store before it tries again, so it never overtakes a busy writer.

It therefore leaves a note with the file that asks for a pause.  Whoever commits next finds that in the answer.
"""

from contextlib import suppress
from typing import Final

import trio

from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import fattr3
from qunfs.objects.notes import PAUSE_MS_MAX
from qunfs.protocol.model.errors import QunfsError
from qunfs.protocol.model.operation import Credentials
from qunfs.vfs.cheap_lock import may_give_up

ATTEMPTS: Final = 1024
"""A commit gives up after so many.  Each is lost to another client's commit, perhaps a malevolent one."""
_PATIENCE: Final = 4
"""A commit asks for a pause after it has lost so many attempts."""
_WISHED_ATTEMPTS: Final = 4
"""The pause is long enough for so many attempts."""


async def after_losing(service: MetadataService, who: Credentials, obj: int, lost: int, attempt_s: float) -> None:
    """Ask for a pause if it is time to.  ``lost`` counts the attempts before this one."""
    if lost + 1 >= _PATIENCE:
        await service.note(who, obj, pause_ms=_wish_ms(attempt_s))


async def after_winning(
    service: MetadataService, who: Credentials, attributes: fattr3 | None, lost: int, attempt_s: float
) -> None:
    """Grant a pause unless the wish may be this commit's own, and take the note away: its writer may be dead."""
    if attributes is not None and attributes.pause_ms:
        with suppress(QunfsError, OSError):  # the commit is done
            if lost < _PATIENCE or attributes.pause_ms > 2 * _wish_ms(attempt_s):
                with may_give_up():
                    await trio.sleep(attributes.pause_ms / 1000)
            await service.note(who, attributes.fileid, pause_ms=-attributes.pause_ms)


def _wish_ms(attempt_s: float) -> int:
    return min(1 + int(1000 * _WISHED_ATTEMPTS * attempt_s), PAUSE_MS_MAX)
