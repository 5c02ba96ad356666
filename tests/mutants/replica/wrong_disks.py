"""Broken rules for servers that start with a missing, old or foreign disk."""

from qunfs.host import disks
from qunfs.protocol.model.quorum import mask_of
from qunfs.protocol.replica import startup, startup_state
from qunfs.protocol.replica.incarnation_numbering import UNKNOWN, Incarnation
from qunfs.protocol.replica.startup import Startup
from tests.mutants.mutant import mutant
from tests.mutants.patching import replace, returns, wrap
from tests.mutants.replica._arguments import Altered

RULE = "docs/internals/lost-data.md, wrong disks"
TESTS = "tests/protocol/adversaries/test_wrong_disks.py"


@mutant(
    "another server's data is refused",
    RULE,
    "tests/protocol/adversaries/test_old_disks.py::test_the_disk_of_another_server_is_not_taken_for_its_own",
)
def any_data_is_its_own() -> None:
    """A server denies what only it had accepted."""
    returns(startup_state.owner_of, None)


@mutant(
    "a server continues only if a quorum does not object",
    RULE,
    f"{TESTS}::test_one_objection_keeps_wrong_disks_waiting_for_a_slow_server",
)
def few_objections_are_ignored() -> None:
    """Wrong disks announce starts, after which the right ones are refused."""
    wrap(Startup._may_continue, lambda real, self, objectors: real(self, 0))


@mutant("only peers with data are witnesses", RULE, f"{TESTS}::test_empty_servers_are_no_witnesses_for_old_copies")
def empty_servers_are_witnesses() -> None:
    """Old copies pass, and the cluster goes back in time."""
    returns(startup._has_data, True)


@mutant(
    "an unmounted disk is no new one",
    RULE,
    "tests/host/test_disks.py::test_neither_process_writes_to_a_bare_mount_point",
)
def unmounted_disks_are_new() -> None:
    """A server fills the system's disk, and loses those writes when its own disk is mounted."""
    returns(disks._bare_mount_point, None)


@mutant(
    "a new incarnation needs a whole quorum of others",
    RULE,
    f"{TESTS}::test_servers_wait_until_the_others_can_rebuild_them",
)
def any_replies_suffice() -> None:
    """Two servers give up their disks, and neither can be rebuilt."""
    replace(Startup._can_be_rebuilt, lambda self: self._quorums.contains_quorum(mask_of(list(self._replies))))


@mutant("a report of wholeness expires", RULE, f"{TESTS}::test_a_server_that_was_whole_a_while_ago_does_not_count")
def once_whole_always_whole() -> None:
    """A server gives up its disk although another has died meanwhile."""
    wrap(Startup._reporting, lambda real, self, test: real(Altered(self, _now=0.0), test))


@mutant("a damaged server is not whole", RULE, f"{TESTS}::test_a_server_with_damaged_objects_is_not_whole")
def damage_is_ignored() -> None:
    """A server gives up the disk that a damaged object still needs."""
    replace(startup._is_whole, lambda reply: "stage" not in reply.values)


@mutant(
    "a first start ignores the peers' counts",
    RULE,
    "tests/protocol/replica/test_startup.py::test_a_first_start_does_not_outdate_a_disk_that_is_only_missing",
)
def a_first_start_passes_the_peers() -> None:
    """A server that started empty outdates its real disk, which is refused when it returns."""

    def as_if_started_before(real, self, number):
        if self._incarnation == UNKNOWN:
            self._incarnation = Incarnation(UNKNOWN.number, UNKNOWN.start + 1)
        real(self, number)

    wrap(Startup._start_in, as_if_started_before)
