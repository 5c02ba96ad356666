"""Broken rules of queued commits, by their numbers."""

import msgpack

from qunfs.client.delegation import commit_timestamps, conflicts
from qunfs.client.delegation.holder import Holder
from qunfs.client.delegation.write_back_queue import Backlog
from qunfs.client.vfs.write_back import QueuedBlockUploader
from qunfs.objects.contents import COMMIT
from qunfs.protocol.model.packing import pack
from tests.mutants.mutant import mutant
from tests.mutants.patching import replace, returns, wrap

WHERE = "docs/internals/file-layer.md, queued commits"
TESTS = "tests/client/delegation/test_commits.py"
OLD = f"{TESTS}::test_blocks_are_stored_again_after_a_long_time"


@mutant("3: no chain with old blocks", WHERE, OLD)
def old_chains_are_tried() -> None:
    """A mount that was cut off names collected blocks."""
    replace(Holder._while_fresh, lambda _self, chain: chain)


@mutant("3: old blocks are stored again", WHERE, OLD)
def old_commits_stay() -> None:
    """The queue never moves again."""
    replace(QueuedBlockUploader._hold_stale, lambda _self, commits: [entry for entry in commits if entry.is_held])


@mutant("4: a commit needs an old root", WHERE, f"{TESTS}::test_a_late_commit_without_an_old_root_replaces_nothing")
def blind_commits_outlast_conflicts() -> None:
    """A late commit replaces what another mount has written."""

    def with_old_root(member, root):
        argument = msgpack.unpackb(member.argument)
        return conflicts.with_packed_argument(member, pack([*argument[:2], root, *argument[3:]]))

    def unchecked(real, member, *rest):
        if member.method != COMMIT or msgpack.unpackb(member.argument)[2] is not None:
            return real(member, *rest)
        instead = real(with_old_root(member, b""), *rest)
        return instead and with_old_root(instead, None)

    wrap(conflicts.only_the_writes, unchecked)


@mutant("4: a waiting rename fails", WHERE, f"{TESTS}::test_a_file_whose_blocks_are_refused_gets_no_name")
def waiting_renames_go_on() -> None:
    """An empty file takes the place of a good one."""
    returns(Holder._names_file_with_losses, False)


@mutant("4: the journal bars renames", WHERE, f"{TESTS}::test_a_kill_after_the_refusal_lets_no_rename_through")
def barred_only_in_memory() -> None:
    """The next mount sends the rename."""
    returns(Backlog._record, True, inside=Backlog.bar)


@mutant("7: an append is repeated", WHERE, f"{TESTS}::test_overtaken_appends_go_to_the_present_end")
def overtaken_appends_are_dropped() -> None:
    """A line of a log is missing."""
    returns(commit_timestamps.has_lost_its_base, False)
