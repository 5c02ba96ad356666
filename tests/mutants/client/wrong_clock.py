"""Broken use of the replicas' time."""

from qunfs.protocol.client import update
from tests.mutants.mutant import mutant
from tests.mutants.patching import returns

WHERE = "qunfs/protocol/client/update.py"
TESTS = "tests/protocol/client/test_wrong_clock.py::test_"
WAITS = f"{TESTS}an_update_waits_until_wrong_servers_are_set_and_does_not_move_a_right_client"


@mutant("a client takes the replicas' time", WHERE, f"{TESTS}an_update_runs_once_with_the_time_of_the_replicas")
def wrong_clocks_are_kept() -> None:
    """Lines that a shell appends are lost."""
    returns(update._take_time_of_replicas, None)


@mutant("the time lies between correct clocks", WHERE, f"{TESTS}a_liar_does_not_choose_the_time")
def any_replica_sets_the_time() -> None:
    """A liar keeps a client's clock wrong."""
    returns(update.is_between_correct, True)


@mutant("other replies agree with the client", WHERE, WAITS)
def only_refusals_tell_the_time() -> None:
    """One wrong server too many moves the clocks of all mounts."""
    returns(update.servers_of, [], inside=update._take_time_of_replicas)


@mutant("an update waits for wrong clocks", WHERE, WAITS)
def wrong_servers_fail_updates() -> None:
    """A script's appended line is lost, although the script has seen no error."""
    returns(update._waits_for_clocks, False)


@mutant("but not for right ones", WHERE, f"{TESTS}an_update_does_not_wait_if_servers_with_right_clocks_refuse_its_time")
def every_refusal_of_a_time_waits() -> None:
    """A commit whose blocks are too old waits for ever."""
    returns(update._waits_for_clocks, True)
