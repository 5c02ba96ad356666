"""Broken rules for the end of the log, and for overwriting files on a full disk."""

import os

from qunfs.host import lock_files
from qunfs.server import extents, last_record
from qunfs.server.write_ahead_log import WriteAheadLog
from tests.mutants.mutant import mutant
from tests.mutants.patching import returns, wrap

END = "server/last_record.py"
END_TESTS = "tests/server/test_last_record.py"
FULL = "server/extents.py"
FULL_RECORD = "tests/host/test_processes.py::test_a_record_and_a_pid_file_are_written_on_a_full_disk"
FULL_TESTS = "tests/server/test_extents.py"


@mutant("1: the number follows the flush", END, f"{END_TESTS}::test_a_power_cut_during_any_flush_is_no_loss")
def last_record_noted_first() -> None:
    """A power cut looks like a loss."""

    def note_first(real, self, payload):
        self._last.advance(self.sequence + 1)
        return real(self, payload)

    wrap(WriteAheadLog.append, note_first)


@mutant("2: a shorter log is damaged", END, f"{END_TESTS}::test_lost_records_are_noticed_until_the_loss_is_accepted")
def lost_end_taken_for_torn() -> None:
    """A server forgets acknowledged updates."""
    returns(WriteAheadLog._lost_end, None)


@mutant("3: the number is flushed", END, f"{END_TESTS}::test_the_number_is_flushed_only_if_it_has_changed")
def last_record_never_flushed() -> None:
    """A power cut hides the loss of the last half minute."""
    returns(last_record.LastRecord.flush, None)


@mutant("1: the extents show the reserve", FULL, f"{FULL_TESTS}::test_a_full_xfs_keeps_the_reserve")
def reserve_allocated_again() -> None:
    """A killed server does not start on a full XFS."""
    returns(extents.allocated_prefix, 0)


@mutant("2: files are NOCOW", FULL, f"{FULL_TESTS}::test_new_and_existing_files_are_overwritten_on_a_full_btrfs")
def files_stay_copy_on_write() -> None:
    """A full btrfs stops the server."""
    returns(extents.disable_copy_on_write, None)


@mutant("3: the record and the pid file are reused", FULL, FULL_RECORD)
def files_are_made_anew() -> None:
    """A stopped server does not start on a full XFS."""

    def make_anew(real, path):
        os.close(real(path.with_suffix(f".{os.getpid()}{path.suffix}")))
        return real(path)

    wrap(lock_files.open_in_place, make_anew)
