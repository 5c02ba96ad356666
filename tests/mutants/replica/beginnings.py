"""Broken beginnings: what a server asks before it serves anybody, what it takes over, and whose word still counts."""

from qunfs.protocol.replica import learning as ln
from qunfs.protocol.replica import learning_rule as rc
from qunfs.protocol.replica import lives as lv
from qunfs.protocol.replica import startup as bg
from qunfs.protocol.replica import state_machine as rp
from tests.mutants.mutant import become, mutant, rewrite

LIVES = "docs/protocol.md, lives"
LEARNING = "docs/protocol.md, learning anew"
RULES = "tests/protocol/test_rules_lives.py"
SCHEDULES = "tests/adversaries/test_lives_schedules.py"
MENDS = "tests/adversaries/test_lives_mends.py"


@mutant("who begins serves nobody yet", LIVES, f"{RULES}::test_nobody_is_served_before_a_quorum_has_said_what_it_knows")
def served_at_once() -> None:
    """A server with an empty disk says that nothing exists."""
    become(bg.Beginning.knows, lambda self, obj: True)


@mutant(
    "who is known and has nothing begins another life",
    LIVES,
    f"{RULES}::test_an_empty_disk_of_a_server_that_others_know_begins_another_life",
)
def empty_disks_are_new() -> None:
    """What has been lost was never there."""
    rewrite(bg.Beginning._judge_past, ("elif known > UNKNOWN or is_older:", "elif False:"))


@mutant(
    "what more say than can lie is known",
    LIVES,
    f"{RULES}::test_an_empty_disk_of_a_server_that_others_know_begins_another_life",
)
def one_server_knows_of_a_past() -> None:
    """A liar has every new server learn what it never knew, all at once."""
    rewrite(
        bg.Beginning._latest_known,
        ("completing(self._quorums.exceeds_malevolent,", "completing(bool,"),
        ("if self._quorums.exceeds_malevolent(", "if bool("),
    )


@mutant("older copies are no past", LIVES, f"{RULES}::test_a_copy_from_before_the_last_start_is_no_past")
def copies_are_as_good() -> None:
    """A server whose disk was put back from a copy has forgotten what it answered since."""
    become(bg.Beginning._is_news, lambda self, known: False)


@mutant(
    "only who knows of the new life is learnt from",
    LIVES,
    f"{RULES}::test_nothing_is_learnt_of_who_has_not_taken_note_of_the_new_life",
)
def anybody_may_tell() -> None:
    """Whoever has not taken note of it may still count what was said in the earlier one with what it accepts later."""
    rewrite(
        bg.Beginning._learn,
        ("self.learning.go_on(self._hosts, now)", "self.learning.go_on(mask_of(self._others), now)"),
    )


@mutant("a server begins few lives in a while", LIVES, f"{RULES}::test_a_server_begins_few_lives_in_a_while")
def any_number_of_lives() -> None:
    """A liar has all clients ask anew all the time."""
    rewrite(lv.Lives.hear_from, ("not is_of_now(life.number, wall_ns)", "False"))


@mutant(
    "a server goes on to a later start while it runs",
    LIVES,
    "tests/adversaries/test_lives.py::test_a_copy_that_was_made_while_the_server_ran_is_found_out",
)
def copies_pass_until_the_next_start() -> None:
    """A server gets back a copy that was made while it ran, and nobody notices what it lacks."""
    become(rp.Replica.mark_time, lambda self, now: [])


@mutant(
    "nothing is taken over that a repairable set has passed",
    LEARNING,
    f"{RULES}::test_nothing_is_taken_over_that_a_repairable_set_has_passed",
)
def what_was_passed_is_taken_over() -> None:
    """A server that had accepted a barrier accepts again what that was to keep out."""
    rewrite(rc.found_in, ("latest.lt < least", "False"))


@mutant("a repairable set holds it", LEARNING, f"{RULES}::test_what_fewer_hold_is_not_taken_over")
def any_holders_will_do() -> None:
    """One of several rivals is taken over, of which another may be established."""
    rewrite(
        rc.found_in,
        ("not quorums.contains_repairable(_holders(histories, latest))", "False"),
        ("latest.lt < least", "False"),
    )


@mutant(
    "more than can lie show the history alike",
    LEARNING,
    f"{RULES}::test_a_history_that_one_server_shows_is_not_believed",
)
def any_history_is_believed() -> None:
    """Two liars say what the newest record is based on."""
    rewrite(rc.found_in, ("quorums.exceeds_malevolent(alike[history])", "alike[history]"))


@mutant(
    "a barrier is taken over with what a quorum has under it",
    LEARNING,
    f"{RULES}::test_a_barrier_is_not_taken_over_with_a_version_that_others_have_passed",
)
def any_version_under_a_barrier() -> None:
    """What was established under a barrier by this server's word is forgotten."""
    rewrite(rc.found_in, ("if other.head == head", "if head in other"))


@mutant(
    "who does without an object says nothing of it",
    LEARNING,
    f"{RULES}::test_an_object_that_a_server_does_without_is_no_new_one",
)
def damaged_objects_were_never_made() -> None:
    """What is damaged on one disk is lost on the next."""
    rewrite(rc.history_in, ("if wire is None:", "if not wire:"))


@mutant(
    "objects of one record are taken over together",
    LEARNING,
    f"{RULES}::test_objects_of_one_record_are_taken_over_together",
)
def records_are_learnt_by_halves() -> None:
    """A server has accepted an operation on some of its objects."""
    become(ln.Learning._is_proven, lambda self, head, found: True)


@mutant(
    "what is known of other objects is from before others were asked",
    LEARNING,
    f"{SCHEDULES}::test_what_lost_while_others_were_asked_is_not_learnt",
)
def what_came_later_proves_it() -> None:
    """What has just lost is taken for what an object went on from."""
    later = "(self._store.history(obj).base.lt if self.knows(obj) else ZERO.lt)"
    rewrite(ln.Learning._is_proven, ("self._gone_on.get(obj, ZERO.lt)", later))


@mutant(
    "what clients want has its turn",
    LEARNING,
    f"{SCHEDULES}::test_a_client_that_asks_all_the_time_keeps_no_server_from_learning",
)
def clients_come_first() -> None:
    """One client keeps a server from ever learning the rest."""
    rewrite(ln.Learning._choose, ("if self._is_for_clients:", "if True:"))


@mutant(
    "a later start is told until a quorum has noted it",
    LIVES,
    f"{SCHEDULES}::test_a_mark_that_nobody_has_heard_is_made_again",
)
def later_starts_are_told_once() -> None:
    """A copy from before passes for all that a server knew, if nobody was there to hear."""
    become(bg.Beginning._see_noted, lambda self: None)


@mutant("there is always a later life", LIVES, f"{SCHEDULES}::test_who_takes_a_liar_s_place_can_begin_a_life")
def the_last_life_may_begin() -> None:
    """A liar uses up all numbers for whoever takes its place."""
    rewrite(lv.Lives.hear_from, ("not is_of_now(life.number, wall_ns)", "False"))


@mutant(
    "a server goes by the latest life that is noted of it",
    LIVES,
    f"{SCHEDULES}::test_a_server_is_not_outdated_by_a_life_that_it_has_left",
)
def lives_are_left_for_good() -> None:
    """A server takes its own data for an older copy."""
    rewrite(bg.Beginning.renewed, ("if self.stage is not Stage.ASKING and", "if False and"))


@mutant(
    "a server notes its own life when others do",
    LIVES,
    f"{SCHEDULES}::test_a_client_does_not_believe_a_server_about_itself",
)
def servers_are_ahead_of_others() -> None:
    """Clients wait for ever for what only a server that has gone down knows."""
    rewrite(bg.Beginning._have_noted, ("self._lives.hear(", "self._lives.note("))


@mutant(
    "whoever fetches a version, it counts", LEARNING, f"{SCHEDULES}::test_what_a_client_has_fetched_counts_for_learning"
)
def only_own_fetches_count() -> None:
    """A server waits for ever for what it has."""
    rewrite(
        rp.Replica._resume, ("if self._beginning is not None:", "if self._beginning is not None and job.asker < 0:")
    )


@mutant(
    "an object has gone on when a later version is established",
    LEARNING,
    f"{MENDS}::test_a_renewal_that_few_have_accepted_proves_nothing_of_other_objects",
)
def renewals_are_established() -> None:
    """What may still lose is taken for what other objects have gone on from."""
    rewrite(ln.Learning._note_gone_on, ("shown.history.head.src", "shown.history.head.lt"))


@mutant("the first start is durable at once", LIVES, f"{MENDS}::test_a_power_cut_does_not_make_a_server_new")
def first_starts_wait() -> None:
    """After a power cut a server that has lost its disk passes for a new one."""
    rewrite(lv.Lives._go_by, ("not is_new and before != UNKNOWN", "not is_new"))


@mutant("notes that wait are written soon", LIVES, f"{MENDS}::test_copies_are_found_out_after_a_power_cut")
def notes_wait_for_ever() -> None:
    """After a power cut nobody knows that a copy is one."""
    rewrite(rp.Replica.mark_time, ("self._past.write_notes()", "pass"))


@mutant(
    "nothing is said in a life that no quorum knows of",
    LIVES,
    f"{MENDS}::test_a_disk_that_is_lost_in_a_life_that_was_given_up_before_is_missed",
)
def lives_are_taken_up_at_once() -> None:
    """A server goes on under another number, loses its disk, and nobody knows that it had said something."""
    rewrite(bg.Beginning.renewed, ("self._announce(number)", "self._start_in(number); self._have_noted()"))


@mutant(
    "a repairable set that has heard is enough",
    LIVES,
    f"{MENDS}::test_a_liar_and_two_broken_links_do_not_stop_the_cluster",
)
def a_quorum_must_have_heard() -> None:
    """Two broken links keep most from taking note of what one goes by."""
    rewrite(lv.Lives._settle, ("contains_repairable(", "contains_quorum("))


@mutant(
    "slow servers are waited for when others do not suffice",
    LEARNING,
    f"{MENDS}::test_a_server_learns_from_slow_ones_where_a_liar_does_without_everything",
)
def nobody_is_waited_for() -> None:
    """A liar that is quick keeps a server from learning anything."""
    rewrite(ln.Learning._awaits_more, ("2 * self._patience_s", "self._patience_s"))
