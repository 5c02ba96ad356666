"""Broken roots."""

from qunfs.client.blocks import deltas, draft, tree
from qunfs.client.blocks.patch import runs_of
from qunfs.client.delegation import caching_client
from qunfs.client.vfs import root_hashes
from qunfs.objects import contents, naming, permissions, rename, writer_notes
from tests.mutants.mutant import mutant
from tests.mutants.patching import replace, returns, wrap

WHERE = "docs/internals/file-layer.md, replicated contents"
TESTS = "tests/client/vfs/test_replicated_backend.py"
PIECES = "tests/client/blocks/test_deltas.py"
MODEL = "test_two_writers_and_a_collector_leave_an_array_of_bytes"


async def _unchanged(_owner: object, first: object, _second: object) -> object:
    return first


@mutant("a commit needs the old root", WHERE, f"{TESTS}::test_writers_interleave_by_ranges")
def commits_replace_any_root() -> None:
    """The slower writer undoes the other's ranges."""
    returns(contents._require_unchanged, None)


@mutant("a commit needs the old size", WHERE, f"{TESTS}::test_a_commit_keeps_a_size_that_another_has_set")
def commits_replace_any_size() -> None:
    """Zeros at the end do not show in the root, and are lost."""
    wrap(contents._require_unchanged, lambda real, node, root, _: real(node, root, node.attributes.size))


@mutant("a root's blocks are fresh", WHERE, f"{TESTS}::test_blocks_are_stored_again_after_a_long_sleep")
def late_roots_are_taken() -> None:
    """A suspended client names collected blocks."""
    returns(contents._require_fresh, None)


@mutant(
    "commits are not gathered without their blocks",
    WHERE,
    "tests/client/delegation/test_write_back_queue.py::test_a_root_is_never_queued_without_its_blocks",
)
def roots_are_gathered() -> None:
    """A close returns before anybody else can read the file."""
    returns(caching_client._names_blocks, False)


@mutant("only readers get the root", WHERE, f"{TESTS}::test_only_readers_get_the_root")
def everybody_gets_the_root() -> None:
    """Any client reads any file."""
    returns(permissions.may_have_root, True, inside=contents.contents)


@mutant("a busy writer pauses", WHERE, f"{TESTS}::test_a_busy_writer_does_not_starve_another")
def writers_never_pause() -> None:
    """Who has lost once loses for ever."""

    async def go_on(*_arguments: object) -> None:
        pass

    replace(root_hashes.after_winning, go_on)


@mutant("a tree ends with its file", WHERE, "tests/client/blocks/test_draft.py::test_a_draft_is_like_an_array_of_bytes")
def truncated_bytes_stay() -> None:
    """They come back when the file grows."""
    replace(tree.truncated, _unchanged)


@mutant("the collector keeps every piece", "qunfs/client/blocks/deltas.py", f"{PIECES}::{MODEL}")
def earlier_pieces_are_garbage() -> None:
    """Only the top of a stack survives a collection."""
    wrap(tree.named_by, lambda real, plain, depth: real(plain, depth)[: 1 if depth >= tree.STACKED else None])


@mutant("the collector reads the stacks over blocks", "qunfs/client/blocks/deltas.py", f"{PIECES}::{MODEL}")
def stacks_over_blocks_are_data() -> None:
    """What lies below them is collected."""
    wrap(tree.downwards, lambda real, deepest: real(deepest)[:-1])


@mutant(
    "a full stack is merged",
    "qunfs/client/blocks/deltas.py",
    f"{PIECES}::test_scattered_bytes_keep_to_the_bounds",
)
def stacks_grow_for_ever() -> None:
    """Readers refuse the file."""
    wrap(
        deltas.next_top,
        lambda real, stack, patches, size: (
            real(stack, patches, size) or deltas.DeltaBlock(stack.below, stack.names, runs_of(patches)).encode()
        ),
    )


@mutant(
    "a merge keeps the writes over lost blocks",
    "qunfs/client/blocks/deltas.py",
    "tests/client/blocks/test_small_writes.py::test_a_full_stack_over_a_lost_block_survives_the_merges_of_other_writes",
)
def unmerged_writes_are_dropped() -> None:
    """Acknowledged writes vanish, and the old bytes return with the block."""
    replace(draft._with_stack, lambda _batch, root, _patches: root)


LOSSES = "tests/client/vfs/test_losses.py"


@mutant("a file that has lost bytes is not renamed", WHERE, f"{LOSSES}::test_replicas_refuse_the_rename")
def lost_files_are_renamed() -> None:
    """Another mount puts it in the place of a good one."""
    returns(writer_notes.require_whole, None, inside=rename.rename)


@mutant("nor linked", WHERE, f"{LOSSES}::test_a_note_waits_for_replicas_that_are_away")
def lost_files_are_linked() -> None:
    """Another mount announces it under a new name."""
    returns(writer_notes.require_whole, None, inside=naming.link)


@mutant(
    "a file that a killed mount has cut short replaces no other",
    WHERE,
    "tests/client/vfs/test_unsaved.py::test_it_may_move_but_not_replace_until_it_is_emptied",
)
def cut_files_replace_others() -> None:
    """A script that goes on through the next mount empties its configuration."""
    wrap(writer_notes.refusal_for, lambda real, loss, _: real(loss, False))
