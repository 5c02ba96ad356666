"""Convert the updates in a mount's journal.

The formats 1 and 2 only have fewer record types and fields than the present one, so they are parsed like it.  The queue
is then converted in memory.  The mount rewrites the journal from that before it sends anything.
"""

from hashlib import blake2b
from typing import Final

from qunfs.client.delegation.conflicts import with_stake
from qunfs.client.delegation.write_back_queue import Backlog
from qunfs.client.vfs.journal import FORMAT, JournalFile
from qunfs.protocol.model.operation import SESSION_BYTES, Operation
from qunfs.protocol.model.packing import pack
from qunfs.protocol.model.protocol_numbers import OLDEST, is_outdated

_FORMATS: Final = (b"qunfs mount journal 1 ", b"qunfs mount journal 2 ", FORMAT)


def read_backlog(journal: JournalFile, n: int) -> Backlog:
    """Return the queue in a journal of any format, ready to be sent to ``n`` servers.  Raises LocalError."""
    backlog = journal.backlog(_FORMATS)
    convert(backlog, n)
    return backlog


def convert(backlog: Backlog, n: int) -> None:
    """Give the updates of a replayed queue what replicas now require of them."""
    if backlog.entries and not backlog.is_numbered():
        backlog.number_from(_session_from(backlog.entries[0].member), n)
        for entry in backlog.entries:
            # The formats 1 and 2 do not name the object to check for conflicts.  A redone append needs none.
            if entry.mtime is not None or not entry.appended:
                entry.member = with_stake(entry.member)
    for entry in backlog.entries:
        entry.member = _raised(entry.member)


def _session_from(first: Operation) -> bytes:
    """Return a session for a journal that has none.  All copies of it get the same."""
    return blake2b(pack((first.lease, first.home, first.client_time)), digest_size=SESSION_BYTES).digest()


def _raised(old: Operation) -> Operation:
    """Raise an update's protocol if that is outdated, since replicas would never admit it.

    A chain that is sent again is recognised by its session and sequence number, so it still runs only once.
    """
    if not is_outdated(old.version):
        return old
    call = (old.objects, old.types, old.method, OLDEST, old.argument, old.credentials, old.client_time, old.home)
    return Operation(*call, lease=old.lease, stake=old.stake, nonce=old.nonce)
