"""Broken rules of groups, by their numbers."""

from qunfs.protocol.client import update_batching
from qunfs.protocol.client.state_machine import Client
from qunfs.protocol.model import operation
from qunfs.protocol.model.errors import NoSpace
from qunfs.protocol.model.operation import Code
from qunfs.protocol.replica import admission, duplicate_requests, execution
from qunfs.protocol.replica.execution import Execution
from tests.mutants.mutant import mutant
from tests.mutants.patching import replace, returns, wrap
from tests.mutants.replica._arguments import Altered

WHERE = "qunfs/protocol/client/update_batching.py"
TESTS = "tests/client/delegation/test_groups.py"


@mutant("1: at most 32 members", WHERE, f"{TESTS}::test_groups_are_bounded")
def members_of_any_number() -> None:
    """Clients send groups that replicas do not parse."""
    update_batching.MEMBERS_MAX = 1 << 30


@mutant("1: at most 64 KiB", WHERE, f"{TESTS}::test_groups_are_bounded")
def members_of_any_length() -> None:
    """A group's argument may be too long."""
    update_batching.BYTES_MAX = 1 << 30


@mutant("2: members run in order", WHERE, f"{TESTS}::test_members_run_in_order")
def members_run_backwards() -> None:
    """The last member runs first."""
    wrap(execution._run_group, lambda real, registry, members, views: real(registry, members[::-1], views))


@mutant("2: no member overtakes", WHERE, f"{TESTS}::test_no_member_overtakes_on_another_object")
def members_overtake() -> None:
    """Only the home's queue counts."""
    returns(Client._is_next, True)


@mutant("3: rights are checked for each", WHERE, f"{TESTS}::test_rights_are_checked_for_each_member")
def members_act_for_anybody() -> None:
    """Only the group's own credentials are checked."""
    returns(admission._members_refusal, None)


@mutant("3: rights are checked for each", WHERE, f"{TESTS}::test_rights_are_checked_for_each_member")
def members_show_any_lease() -> None:
    """Only the group's own lease is checked."""
    wrap(admission.lease_refusal, lambda real, client, update: real(client, Altered(update, members=())))


@mutant("3: a member's time is recent", WHERE, f"{TESTS}::test_a_members_time_is_near_its_groups")
def members_of_any_time() -> None:
    """A member escapes the check of the clock."""
    replace(operation.time_within, lambda time, now: time, inside=operation._operation_untrusted)


@mutant("4: a failure leaves nothing", WHERE, f"{TESTS}::test_a_member_that_fails_leaves_nothing")
def failed_members_leave_rows() -> None:
    """What a member wrote before it failed stays."""
    returns(execution._undo, None)


@mutant("4: failures alone have no effect", WHERE, f"{TESTS}::test_a_group_of_failures_makes_no_version")
def failed_groups_are_effective() -> None:
    """A group of refusals makes a version."""
    wrap(execution._run_group, lambda real, *args: Execution(Code.OK, real(*args).answer, True))


@mutant("5: each member runs once", WHERE, f"{TESTS}::test_a_group_runs_once")
def groups_not_remembered() -> None:
    """The home forgets a group's answers."""

    def forgetting(real, method, update, client, views, *rest):
        run = real(method, update, client, views, *rest)
        if update.members:
            views[update.home].delete(duplicate_requests.key_of(client, update.session))
        return run

    wrap(execution.run_update, forgetting)


@mutant("6: a user's first update goes alone", WHERE, f"{TESTS}::test_a_stranger_spoils_no_group")
def strangers_join_groups() -> None:
    """One user has the updates of others refused."""
    returns(Client._is_admitted, True, inside=Client._joins)


@mutant("6: full disks stop only what grows", WHERE, f"{TESTS}::test_full_disks_stop_only_the_members_that_need_space")
def full_disks_stop_whole_groups() -> None:
    """A removal fails beside a creation."""

    def fail_together(real, context, call, queued):
        if len(call.members) == 1 and refusals:
            raise refusals[0]
        try:
            return (yield from real(context, call, queued))
        except NoSpace as error:
            refusals.append(error)
            raise

    refusals = []
    wrap(update_batching.update, fail_together, inside=update_batching.update_together)


@mutant("a chain stops at a failure", WHERE, f"{TESTS}::test_a_chain_stops_at_a_failure")
def chains_go_on() -> None:
    """Members run without those that they build on."""
    wrap(execution._run_member, lambda real, *args: Altered(real(*args), effective=True), inside=execution._run_chain)
