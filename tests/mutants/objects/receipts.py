"""Broken receipts."""

from qunfs.client.delegation import caching_client
from qunfs.nfs.calls import Procedures
from qunfs.objects import receipts
from qunfs.objects.invocation import Node
from qunfs.objects.state import RECEIPT_ROWS
from qunfs.protocol.replica import delegation_checks
from tests.mutants.mutant import mutant
from tests.mutants.patching import replace, returns

WHERE = "qunfs/objects/receipts.py"
TESTS = "tests/nfsd/test_receipts.py"
REPEATS = "tests/nfsd/test_reply_cache.py"
HONOURED = f"{TESTS}::test_they_are_honoured_for_five_minutes"


async def _refuse(_self: object, _cred: object, _directory: int, refusal: object) -> object:
    return refusal


@mutant("a change of names leaves a receipt", WHERE, HONOURED)
def no_receipts() -> None:
    """A repeated call runs again at another server."""
    returns(receipts._keep, None)


@mutant("a missing name may have a receipt", WHERE, HONOURED)
def lookups_have_the_last_word() -> None:
    """A repeated REMOVE or RENAME ends at its lookup, with NOENT."""
    replace(Procedures._unless_done, _refuse)


@mutant("full disks honour receipts", WHERE, f"{REPEATS}::test_on_full_disks")
def full_disks_have_the_last_word() -> None:
    """A client is told NOSPC of a name that it has made."""
    replace(Procedures._unless_done, _refuse, inside=Procedures._update)


@mutant("receipts expire", WHERE, HONOURED)
def receipts_last_for_ever() -> None:
    """A new call with an old xid is acknowledged and not run."""
    returns(receipts._is_old, False)


@mutant(
    "old receipts go faster than new ones come",
    WHERE,
    f"{TESTS}::test_old_ones_go_with_later_calls_and_spare_a_tag_that_is_used_again",
)
def old_receipts_stay() -> None:
    """A directory that was busy once never shrinks."""
    receipts._DROPPED_MAX = 1


@mutant("a directory keeps 1,024 receipts", WHERE, f"{TESTS}::test_the_last_1024_are_kept")
def receipts_without_bound() -> None:
    """Renames fill the disks."""
    receipts.KEPT = 1 << 30


@mutant("a receipt is one user's", WHERE, f"{TESTS}::test_a_receipt_is_for_its_user_alone")
def receipts_for_anybody() -> None:
    """One user can have another's call acknowledged and not run."""
    replace(receipts._key, lambda _context, tag: RECEIPT_ROWS + tag)


@mutant("receipts go with their directory", WHERE, f"{TESTS}::test_they_go_with_their_directory")
def receipts_outlive_directories() -> None:
    """Nothing ever frees their space."""
    returns(Node._drop_receipts, None)


@mutant("reports have no receipts", WHERE, f"{TESTS}::test_a_directory_with_many_can_be_taken_and_its_copy_has_none")
def receipts_are_reported() -> None:
    """They push names out of the holder's memory."""
    replace(delegation_checks._without_reserved, lambda rows: rows)


@mutant("only replicas know receipts", WHERE, f"{REPEATS}::test_with_a_delegation")
def copies_are_asked_for_receipts() -> None:
    """The holder finds none."""
    returns(caching_client._needs_replicas, False)


@mutant(
    "receipts go when they are old by every clock",
    WHERE,
    f"{TESTS}::test_a_clock_that_is_ahead_drops_none_that_one_behind_would_honour",
)
def receipts_go_by_one_clock() -> None:
    """A server whose clock is ahead has another's calls run again."""
    replace(receipts._is_spent, receipts._is_old)


@mutant(
    "old receipts go with any update",
    WHERE,
    "tests/protocol/replica/test_duplicate_requests.py::test_old_receipts_go_too",
)
def receipts_go_with_nfs_calls_only() -> None:
    """A directory that NFS clients have left keeps them for good."""
    returns(receipts.sweep, None)
