"""Broken block clients."""

from qunfs.client.blocks.dispatcher import Dispatcher
from qunfs.client.blocks.pacing import Pacer
from qunfs.client.blocks.request_queue import RequestQueue
from qunfs.client.blocks.timing import Timing
from qunfs.maintenance.upkeep.server_group import BlockServerGroup
from qunfs.net.blocks import placing
from tests.mutants.mutant import mutant
from tests.mutants.patching import replace, returns, wrap

WHERE = "docs/internals/blocks.md, what a client does"
LINKS = "qunfs/client/blocks/timing.py"
TIMING = "tests/client/blocks/test_timing.py"
TESTS = "tests/client/blocks/test_dispatcher.py"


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


@mutant("a full link is no server's fault", LINKS, f"{TIMING}::test_a_slower_link_carries_no_more_bytes")
def a_full_link_excuses_nothing() -> None:
    """A block is fetched twice over a slow link."""
    returns(RequestQueue.excuse, 0.0)


@mutant("only a full link excuses", LINKS, f"{TIMING}::test_a_server_that_trickles_is_passed_over_like_a_dead_one")
def any_progress_excuses() -> None:
    """A liar holds a block back by trickling it."""
    returns(Timing.queueing_s, 0.1)


@mutant("an excuse takes a fair share", LINKS, f"{TIMING}::test_a_full_link_does_not_excuse_a_server_that_trickles")
def any_share_excuses() -> None:
    """A liar hides behind the other servers' traffic."""
    wrap(RequestQueue.excuse, lambda real, self, own, total, _, queueing_s: real(self, own, total, 1e-9, queueing_s))


@mutant("lag is relative", LINKS, f"{TIMING}::test_slow_disks_everywhere_cause_no_extra_copies")
def no_wait_is_usual() -> None:
    """Servers that are all slow get more work."""
    returns(Timing.usual, 0.0)


@mutant("gets share a transfer", LINKS, f"{TIMING}::test_gets_of_one_block_share_a_transfer")
def gets_share_nothing() -> None:
    """A reader fetches what read-ahead awaits."""
    replace(Dispatcher._start, lambda self, job, urgent: self._advance(job, urgent))


@mutant("the nearest copy is read", LINKS, f"{TIMING}::test_gets_go_to_the_nearest_copy_and_puts_stay_in_place")
def block_servers_have_no_distance() -> None:
    """Blocks come from far away."""
    returns(Timing.echoed, False)


@mutant("slow block servers come last", LINKS, f"{TIMING}::test_a_slow_server_is_asked_last_even_if_it_seems_near")
def transfers_are_not_timed() -> None:
    """A liar attracts gets with quick pings, and serves them slowly."""
    returns(Timing.transferred, None)


@mutant(
    "uploads are paced", LINKS, "tests/client/blocks/test_pacing.py::test_an_upload_fills_the_link_but_not_its_buffer"
)
def uploads_are_not_paced() -> None:
    """Every request waits behind the upload."""
    returns(Pacer.limit, float("inf"))


@mutant(
    "jobs allow for the link",
    LINKS,
    "tests/maintenance/upkeep/test_server_group.py::test_waiting_for_the_clients_own_link_is_no_lag",
)
def jobs_blame_servers_for_the_link() -> None:
    """A scrub over a slow link leaves out the server that it repairs."""
    returns(BlockServerGroup._excused_s, 0.0)


@mutant("a last copy may wait for the link", WHERE, f"{TIMING}::test_last_copies_are_awaited_on_a_slow_link")
def the_last_copy_is_blamed_for_the_link() -> None:
    """EIO although the block is on its way."""
    wrap(Dispatcher._has_hope, lambda real, client, job: real(client, job) and client._now - job.answered < 30)


@mutant("each block is progress", LINKS, f"{TIMING}::test_a_transfer_to_one_server_is_not_overdue_while_it_advances")
def only_whole_transfers_are_progress() -> None:
    """One slow server makes a resize fail."""

    def overdue(client: Dispatcher, since: float) -> list[float]:
        return [one.jobs[0].began for one in client._operations.values() if one.jobs[0].began <= since]

    replace(Dispatcher.overdue, overdue)
