"""Broken incarnations: what a server asks before it serves anybody, and what the others note about it."""

from qunfs.protocol.model.quorum import mask_of
from qunfs.protocol.replica import incarnation_tracking
from qunfs.protocol.replica.incarnation_numbering import Incarnation, is_of_now
from qunfs.protocol.replica.incarnation_tracking import IncarnationTracker
from qunfs.protocol.replica.replica_rebuild import WHOLE, Rebuild
from qunfs.protocol.replica.startup import Stage, Startup
from qunfs.protocol.replica.startup_state import HAS_PAST, is_unused
from qunfs.protocol.replica.state_machine import Replica
from qunfs.protocol.store.versions import VersionStore
from qunfs.server.store import ReplicaStore
from tests.mutants.mutant import mutant
from tests.mutants.patching import replace, returns, wrap
from tests.mutants.replica._arguments import Altered, latest_call

NUMBERING = "docs/internals/lost-data.md, numbers of incarnations"
STARTS_RULE = "docs/internals/lost-data.md, starts"
SUCCESSORS_RULE = "docs/internals/lost-data.md, successors"
INCARNATIONS = "docs/internals/lost-data.md, incarnations"

RULES = "tests/protocol/replica/test_startup.py"
STARTS = "tests/protocol/adversaries/test_starts.py"
PLANTED = "tests/protocol/adversaries/test_starts_that_were_planted.py"
SUCCESSORS = "tests/protocol/adversaries/test_successors.py"


@mutant(
    "who begins serves nobody yet",
    INCARNATIONS,
    f"{RULES}::test_nobody_is_served_before_a_quorum_has_said_what_it_knows",
)
def served_at_once() -> None:
    """A server with an empty disk says that nothing exists."""
    returns(Startup.knows, True)


@mutant(
    "who is known and has nothing begins another incarnation",
    INCARNATIONS,
    f"{RULES}::test_an_empty_disk_of_a_server_that_others_know_begins_another_incarnation",
)
def empty_disks_are_new() -> None:
    """What has been lost was never there."""
    replace(Startup._recover_from_loss, lambda self, wall_ns: self._announce(0))


@mutant(
    "what more say than can lie is known",
    INCARNATIONS,
    f"{RULES}::test_an_empty_disk_of_a_server_that_others_know_begins_another_incarnation",
)
def one_server_knows_of_a_past() -> None:
    """A liar has every new server rebuild what it never knew, all at once."""

    def believe_anybody(real, self, wall_ns):
        quorums = self._quorums
        self._quorums = Altered(self._quorums, exceeds_malevolent=bool)
        real(self, wall_ns)
        self._quorums = quorums

    wrap(Startup._check_for_loss, believe_anybody)


@mutant("what more say than can lie is known", INCARNATIONS, "tests/protocol/adversaries/test_incarnation_numbers.py")
def one_server_reports_an_incarnation() -> None:
    """A starting server confirms whatever incarnations a liar reports."""

    def believe_anybody(real, self, server):
        quorums = Altered(self._quorums, exceeds_malevolent=bool)
        return real(Altered(self, _quorums=quorums), server)

    wrap(Startup._latest_known, believe_anybody)


@mutant("older copies are no past", INCARNATIONS, f"{RULES}::test_a_copy_from_before_the_last_start_is_no_past")
def copies_are_as_good() -> None:
    """A server whose disk was put back from a copy has forgotten what it answered since."""
    returns(Startup._shows_data_outdated, False)


@mutant(
    "only who knows of the new incarnation is a source of the rebuild",
    "docs/internals/lost-data.md, rebuilding",
    f"{RULES}::test_nothing_is_rebuilt_from_who_has_not_taken_note_of_the_new_incarnation",
)
def anybody_may_tell() -> None:
    """Whoever has not taken note of it may still count what was said in the earlier one with what it accepts later."""
    rebuild = latest_call(Startup._advance_rebuild)
    wrap(
        Rebuild.go_on,
        lambda real, self, hosts, now: real(self, mask_of(rebuild.self._others), now),
        inside=Startup._advance_rebuild,
    )


@mutant(
    "a server begins few incarnations in a while",
    NUMBERING,
    f"{RULES}::test_a_server_begins_few_incarnations_in_a_while",
)
def any_number_of_incarnations() -> None:
    """A liar has all clients ask anew all the time."""
    returns(is_of_now, True, inside=IncarnationTracker.hear_from)


@mutant(
    "there is always a later incarnation",
    NUMBERING,
    "tests/protocol/adversaries/test_incarnation_numbers.py::test_who_takes_a_liar_s_place_can_begin_a_life",
)
def the_last_incarnation_may_begin() -> None:
    """A liar uses up all numbers for whoever takes its place."""
    any_number_of_incarnations()  # one check upholds both rules


@mutant(
    "a server goes on to a later start while it runs",
    STARTS_RULE,
    "tests/protocol/adversaries/test_old_disks.py::test_a_copy_that_was_made_while_the_server_ran_is_found_out",
)
def copies_pass_until_the_next_start() -> None:
    """A server gets back a copy that was made while it ran, and nobody notices what it lacks."""
    replace(Replica.announce_start, lambda self, now: [])


@mutant(
    "a later start is told until a quorum has noted it",
    STARTS_RULE,
    "tests/protocol/adversaries/test_old_disks.py::test_a_mark_that_nobody_has_heard_is_made_again",
)
def later_starts_are_told_once() -> None:
    """A copy from before passes for all that a server knew, if nobody was there to hear."""
    returns(Startup._count_acknowledgments, None)


@mutant(
    "a server goes by the latest incarnation that is noted of it",
    NUMBERING,
    "tests/protocol/adversaries/test_abandoned_incarnations.py::test_a_server_is_not_outdated_by_a_life_that_it_has_left",
)
def incarnations_are_left_for_good() -> None:
    """A server takes its own data for an older copy."""
    returns(Startup._announce, None, inside=Startup.renewed)


@mutant(
    "a server notes its own incarnation when others do",
    INCARNATIONS,
    "tests/protocol/adversaries/test_incarnations_at_clients.py::test_a_client_does_not_believe_a_server_about_itself",
)
def servers_are_ahead_of_others() -> None:
    """Clients wait for ever for what only a server that has gone down knows."""
    replace(IncarnationTracker.hear, IncarnationTracker.note, inside=Startup._request_acknowledgments)


@mutant(
    "the first start is durable at once",
    STARTS_RULE,
    "tests/protocol/adversaries/test_old_disks.py::test_a_power_cut_does_not_make_a_server_new",
)
def first_starts_wait() -> None:
    """After a power cut a server that has lost its disk passes for a new one."""
    replace(incarnation_tracking._can_wait, lambda before, incarnation: incarnation.number <= before.number)


@mutant(
    "notes that wait are written soon",
    STARTS_RULE,
    "tests/protocol/adversaries/test_old_disks.py::test_copies_are_found_out_after_a_power_cut",
)
def notes_wait_for_ever() -> None:
    """After a power cut nobody knows that a copy is one."""
    returns(VersionStore.write_notes, None)


@mutant(
    "nothing is said in an incarnation that no quorum knows of",
    NUMBERING,
    "tests/protocol/adversaries/test_abandoned_incarnations.py::"
    "test_a_disk_that_is_lost_in_a_life_that_was_given_up_before_is_missed",
)
def incarnations_are_taken_up_at_once() -> None:
    """A server goes on under another number, loses its disk, and nobody knows that it had said something."""

    def go_on_serving(self, number):
        self._start_in(number)
        self._request_acknowledgments()

    replace(Startup._announce, go_on_serving, inside=Startup.renewed)


@mutant(
    "a repairable set that has heard is enough",
    INCARNATIONS,
    "tests/protocol/adversaries/test_incarnation_agreement.py::test_a_liar_and_two_broken_links_do_not_stop_the_cluster",
)
def a_quorum_must_have_heard() -> None:
    """Two broken links keep most from taking note of what one goes by."""

    def wait_for_a_quorum(real, self, server):
        quorums = Altered(self._quorums, contains_repairable=self._quorums.contains_quorum)
        real(Altered(self, _quorums=quorums), server)

    wrap(IncarnationTracker._settle, wait_for_a_quorum)


@mutant(
    "the owner of an incarnation does not count among those who have heard",
    INCARNATIONS,
    "tests/protocol/adversaries/test_incarnation_agreement.py::"
    "test_what_one_server_has_noted_is_noted_by_all_when_others_forget_that_they_have_heard_it",
)
def owners_count_as_hearers() -> None:
    """One server notes an incarnation that all others forget, and takes nobody's MACs any more."""

    def with_the_owner(real, self, server):
        counts = self._quorums.contains_repairable
        owner = self._who_heard(server, self._heard[server].number) & 1 << server
        real(
            Altered(self, _quorums=Altered(self._quorums, contains_repairable=lambda some: counts(some | owner))),
            server,
        )

    wrap(IncarnationTracker._settle, with_the_owner)


@mutant("one server's word is no incarnation", INCARNATIONS, f"{STARTS}::test_one_liar_gives_no_server_a_new_life")
def one_word_renews_a_server() -> None:
    """A liar has all correct servers begin new incarnations."""

    def believe(real, self, teller, wants_reply, numbers, now, wall_ns):
        real(self, teller, wants_reply, numbers, now, wall_ns)
        self.hear(self._server, Incarnation(numbers[self._server], 0))

    wrap(IncarnationTracker.on_report, believe)


@mutant("who is unnoted serves on", STARTS_RULE, f"{STARTS}::test_a_broken_link_and_a_server_that_is_down_stop_nobody")
def unnoted_servers_stop() -> None:
    """A broken link and a server that is down stop everything."""

    def stop(real, self, has_accepted, now):
        real(self, has_accepted, now)
        if self.is_overdue():
            self.stage = Stage.ANNOUNCING

    wrap(Startup.announce_start, stop)


@mutant(
    "b+1 note a start before the next",
    STARTS_RULE,
    f"{STARTS}::test_a_copy_from_the_time_of_a_broken_link_is_found_out",
)
def starts_wait_for_a_quorum() -> None:
    """Every copy passes that is made while a link is broken and a server down."""
    wrap(Startup._acknowledgers, lambda real, self: 0 if self.is_unnoted else real(self), inside=Startup.announce_start)


@mutant(
    "b+1 note a start before the next",
    STARTS_RULE,
    f"{STARTS}::test_a_disk_whose_starts_nobody_has_heard_does_not_outnumber_the_next",
)
def starts_wait_for_nobody() -> None:
    """A disk that has counted more starts than the one in use passes for the later one."""
    replace(Startup._acknowledgers, lambda self: mask_of(self._others), inside=Startup.announce_start)


@mutant(
    "a successor rebuilds", SUCCESSORS_RULE, f"{SUCCESSORS}::test_the_successor_of_a_server_that_nobody_knows_of_learns"
)
def successors_are_new() -> None:
    """Who replaces a liar denies what that had accepted."""
    returns(Startup._succeeds_another, False)


@mutant(
    "a successor rebuilds",
    SUCCESSORS_RULE,
    "tests/server/test_store.py::test_data_from_before_a_replacement_is_not_used",
)
def successors_keep_the_data() -> None:
    """Who replaces a liar on the same machine goes on with what that had stored."""
    wrap(ReplicaStore.take_place, lambda real, self, replacement: is_unused(self) and real(self, replacement))


@mutant(
    "only a successor rebuilds without a known past",
    SUCCESSORS_RULE,
    f"{SUCCESSORS}::test_servers_that_are_late_for_a_new_cluster_do_not_wait_for_each_other",
)
def whoever_is_late_rebuilds() -> None:
    """A new cluster never gets a quorum."""
    returns(VersionStore.note, b"1", inside=Startup._succeeds_another)


@mutant(
    "a successor rebuilds only if others hold something",
    SUCCESSORS_RULE,
    f"{SUCCESSORS}::test_servers_that_were_replaced_before_the_first_start_do_not_wait_for_each_other",
)
def successors_rebuild_in_a_new_cluster() -> None:
    """A cluster in which two servers were replaced before it first started never gets a quorum."""
    replace(Startup._succeeds_another, lambda self: self._store.note(HAS_PAST) != b"")


@mutant(
    "a rebuilding server needs its incarnation noted by all that it asks, not its start",
    SUCCESSORS_RULE,
    "tests/protocol/adversaries/test_starts_that_cannot_be_noted.py::"
    "test_a_successor_learns_although_one_server_got_the_new_keys_late",
)
def rebuilds_wait_for_their_start() -> None:
    """A liar plants a late start at one server, and its successor never rebuilds."""

    def only_who_noted(real, self):
        if self.rebuild.rebuilt_to == WHOLE or self._quorums.contains_quorum(self._acknowledgers()):
            real(self)

    wrap(Startup._finish_announcing, only_who_noted)


@mutant("late replies expose a copy too", STARTS_RULE, "tests/protocol/adversaries/test_starts_outnumbered.py")
def only_the_first_replies_expose_a_copy() -> None:
    """A copy passes, and then those that know of far later starts note none of its own."""
    returns(Startup._require_latest_start, None)


@mutant(
    "another's incarnation is noted without a start",
    SUCCESSORS_RULE,
    f"{PLANTED}::test_a_successor_restarts_while_one_server_is_down",
)
def starts_are_noted_as_heard() -> None:
    """One server never notes a start of a liar's successor."""

    def with_the_start(real, self, server, incarnation):
        heard = self._heard[server]
        real(self, server, heard if heard.number == incarnation.number else incarnation)

    wrap(IncarnationTracker.note, with_the_start, inside=IncarnationTracker._settle)


@mutant(
    "who serves is not taken for a copy",
    STARTS_RULE,
    f"{PLANTED}::test_the_next_liar_cannot_have_a_serving_successor_set_its_data_aside",
)
def serving_servers_pass_for_copies() -> None:
    """One liar after another has a server set its data aside."""

    def also_afterwards(real, self, *arguments):
        real(self, *arguments)
        self._require_latest_start()

    wrap(Startup._count_acknowledgments, also_afterwards, inside=Startup.on_reply)
