"""Broken rules for a lost namespace: who gets the mark, and what it stops."""

from qunfs.protocol.replica import namespace_loss
from qunfs.server import past_data
from tests.mutants.mutant import mutant
from tests.mutants.patching import replace, returns

RULE = "docs/internals/lost-data.md, a lost namespace"

TRACES = "tests/server/test_past_data.py::test_only_an_empty_store_of_a_server_that_has_had_objects_is_marked"
REBUILT = "tests/protocol/replica/test_startup.py::test_a_rebuilt_server_inherits_the_confirmed_mark_of_a_loss"
REPORTS = "tests/maintenance/scan/test_namespace_loss.py"


@mutant("an empty store beside a trace is marked", RULE, TRACES)
def an_emptied_server_is_new() -> None:
    """gc deletes the blocks of all files that the lost disks name."""
    returns(past_data._has_had_data, False)


@mutant("a rebuilt server inherits the mark", RULE, REBUILT)
def a_rebuilt_server_keeps_its_own_mark() -> None:
    """Two disks that are replaced in turn stop gc."""
    returns(namespace_loss.inherit_mark, None)


@mutant("b+1 servers confirm a mark", RULE, f"{REPORTS}::test_a_liar_does_not_stop_maintenance")
def one_server_confirms_a_mark() -> None:
    """A liar keeps all garbage for ever."""
    replace(namespace_loss.confirmed_mark, lambda _quorums, marks: max(marks.values(), default=0))


@mutant(
    "a mark counts once its server serves",
    RULE,
    f"{REPORTS}::test_a_server_that_waits_to_be_rebuilt_does_not_confirm_a_lie",
)
def a_waiting_server_reports_its_mark() -> None:
    """One lost disk and one liar stop gc."""
    returns(namespace_loss.is_serving, True)


@mutant("an order accepts only earlier losses", RULE, f"{REPORTS}::test_an_order_accepts_only_the_losses_before_it")
def an_order_accepts_all_losses() -> None:
    """A second loss goes unnoticed."""
    replace(namespace_loss.is_pending, lambda mark, accepted_in: mark > 0 and not accepted_in)
