"""Broken block clients."""

from qunfs.blocks import placing
from qunfs.blocks.dispatcher import Dispatcher
from qunfs.blocks.request_queue import RequestQueue
from tests.mutants.mutant import mutant
from tests.mutants.patching import replace, returns, wrap

WHERE = "docs/internals/blocks.md, what a client does"
TESTS = "tests/blocks/test_dispatcher.py"


@mutant("t+b+1 copies", WHERE, f"{TESTS}::test_blocks_go_where_they_belong_and_reads_are_spread")
def a_copy_too_few() -> None:
    """Then n-t denials prove nothing."""
    replace(placing.copies, lambda quorums: quorums.t + quorums.b)


@mutant("a block matches its name", WHERE, f"{TESTS}::test_a_liar_costs_no_wait_per_block[wrong]")
def served_blocks_are_believed() -> None:
    """A liar's bytes are read."""
    replace(Dispatcher._checked_untrusted, lambda _self, _server, _job, status, body: (status, body or None))


@mutant("EIO takes n-t denials", WHERE, f"{TESTS}::test_a_block_is_gone_only_when_that_is_certain")
def blocks_are_gone_too_soon() -> None:
    """Slow holders make a file look lost."""
    wrap(placing.is_gone, lambda real, quorums, denials: real(quorums, denials + 1))


@mutant("a last copy is waited for", WHERE, f"{TESTS}::test_a_block_is_gone_only_when_that_is_certain")
def the_last_server_is_not_heard() -> None:
    """EIO although a server is about to send the block."""
    returns(Dispatcher._has_hope, False)


@mutant("ENOSPC takes n-t answers", WHERE, f"{TESTS}::test_when_a_put_fails")
def one_refusal_fails_a_put() -> None:
    """A liar causes ENOSPC while others are slow."""
    returns(placing.is_refused, True)


@mutant("a reason takes b+1 servers", WHERE, f"{TESTS}::test_one_liar_does_not_choose_the_error")
def the_first_refusal_is_believed() -> None:
    """A liar turns ENOSPC into EACCES."""
    replace(placing.believed_refusal, lambda _, refusals: next(iter(refusals)))


@mutant("others step in for the late", WHERE, f"{TESTS}::test_a_liar_costs_no_wait_per_block[drip]")
def no_block_server_is_late() -> None:
    """A liar sets the pace."""
    returns(RequestQueue.is_late, False)
