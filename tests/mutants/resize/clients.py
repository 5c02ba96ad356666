"""These mutants break how a client follows a resize."""

import math

from qunfs.protocol.client import query_attempts
from qunfs.protocol.client.context import Leave
from qunfs.protocol.client.lease_flushes import LeaseFlushWait
from qunfs.protocol.client.lease_recall import Recalls
from qunfs.protocol.client.update import _UpdateAttempts
from qunfs.protocol.model.errors import Moved
from tests.mutants.mutant import mutant
from tests.mutants.patching import replace, wrap

WHERE = "qunfs/admin/resize.py"
TESTS = "tests/maintenance/resize/test_objects.py::test_"
FORGOTTEN = f"{TESTS}an_update_whose_answer_is_forgotten_does_not_run_again"
WAIT = f"{TESTS}the_wait_for_a_holder_begins_anew"


@mutant("an update keeps its sequence number", WHERE, f"{TESTS}an_update_whose_replies_were_lost_gets_its_first_answer")
def updates_are_numbered_anew_at_a_move() -> None:
    """An update that was under way at the seal runs twice."""

    def run(real, attempts):
        attempts._context.sequence += 1
        attempts._sequence = attempts.call.sequence or attempts._context.sequence
        return real(attempts)

    wrap(_UpdateAttempts.run, run)


@mutant("an update keeps its since", WHERE, FORGOTTEN)
def updates_seem_new_at_a_move() -> None:
    """An update whose answer was dropped from the duplicate cache runs twice."""

    def run(real, attempts):
        attempts._since = attempts.call.since if attempts.call.sequence else 0
        return real(attempts)

    wrap(_UpdateAttempts.run, run)


@mutant("an update that was on its way may have run", WHERE, FORGOTTEN)
def nothing_has_run_before_a_move() -> None:
    """An update whose home has forgotten it is sent as a new one."""
    wrap(Moved.__init__, lambda real, moved, was_sent=False: real(moved))


@mutant("a query forgets the old versions", WHERE, f"{TESTS}a_query_does_not_ask_the_new_servers_for_an_old_version")
def queries_keep_versions_at_a_move() -> None:
    """A query asks the new servers for versions that they never had."""

    def fetch_all(context, items):
        try:
            for batch in query_attempts._batches(context, items):
                yield from query_attempts._fetch(context, batch)
        except Moved:
            yield Leave()
            yield from fetch_all(context, [item for item in items if item.result is None])

    replace(query_attempts.fetch_all, fetch_all)


def _forgetting_the_move(real, waiter, *arguments):
    waiter._context.moved_at = -math.inf
    return real(waiter, *arguments)


@mutant("a recall's wait begins anew", WHERE, f"{WAIT}[writer]")
def the_pause_counts_for_a_recall() -> None:
    """A writer overtakes updates that their holder could not send."""
    wrap(Recalls._ask, _forgetting_the_move)


@mutant("a reader's wait begins anew", WHERE, f"{WAIT}[reader]")
def the_pause_counts_for_a_reader() -> None:
    """A reader misses updates that their holder could not send."""
    wrap(LeaseFlushWait._call, _forgetting_the_move)
