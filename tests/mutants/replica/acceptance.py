"""Broken acceptance: currentness, what a record does to histories, the skip rule and the proof rule."""

from qunfs.protocol.model.history import ReplicaHistory
from qunfs.protocol.replica import acceptance
from qunfs.protocol.replica.state_machine import Replica
from tests.mutants.mutant import mutant
from tests.mutants.patching import replace, returns, wrap
from tests.mutants.replica._arguments import latest_call

HISTORIES = "docs/internals/protocol.md, histories of three records"
SERVER = "paper Figure 3, 1000-1030"
SKIP = "docs/internals/protocol.md, skip rule"

SERVER_RULES = "tests/protocol/replica/test_admission.py"
RULES = "tests/protocol/replica/test_acceptance.py"
SIEGE = "tests/simulation/test_siege.py::test_a_siege"


@mutant("currentness", SERVER, f"{SERVER_RULES}::test_a_method_on_a_view_that_is_behind_fails")
def currentness_unchecked() -> None:
    """A candidate is accepted over anything later."""
    returns(acceptance.is_current, True)


@mutant("currentness on every object", SERVER, f"{SERVER_RULES}::test_one_object_that_is_ahead_fails_the_whole_update")
def currentness_of_the_first_object() -> None:
    """Only one object of an update need be current."""
    wrap(acceptance.is_current, lambda real, record, own: real(record, own[:1]))


@mutant("latest <= cur", SERVER, f"{SERVER_RULES}::test_a_late_server_accepts_at_its_current_time")
def currentness_strict() -> None:
    """A history that ends at cur itself is not current."""
    replace(acceptance._is_overtaken, lambda record, place, history: history.latest.lt >= record.cur[place])


@mutant("latest <= cur and not lt_co", SERVER, f"{SERVER_RULES}::test_a_barrier_is_accepted_over_what_it_has_seen")
def currentness_at_lt_co() -> None:
    """What counts is lt_co, so that barriers and copies stay outside."""
    replace(acceptance._is_overtaken, lambda record, place, history: history.latest.lt > record.lt_co[place])


@mutant(
    "nothing goes back from what is known to be established",
    HISTORIES,
    f"{RULES}::test_nothing_goes_back_from_what_is_established",
)
def bases_are_gone_back_from() -> None:
    """A server has a version as its state that is older than its base."""
    returns(acceptance._goes_back, False)


@mutant("FAIL shows the current histories", SERVER, f"{SERVER_RULES}::test_a_method_on_a_view_that_is_behind_fails")
def fail_without_histories() -> None:
    """A client that is behind is not told where the server stands."""
    returns(Replica._current, (), inside=Replica._fail)


@mutant(
    "older barriers are dropped",
    "docs/internals/protocol.md, histories of three records; paper Figure 3, 1000-1030",
    f"{RULES}::test_a_barrier_takes_the_place_of_older_ones",
)
def older_barriers_stay() -> None:
    """Every barrier stays until something is established above it."""
    replace(acceptance._with_barrier, lambda history, barrier: ReplicaHistory((*history.records, barrier)))


@mutant("barriers take each other's place", HISTORIES, f"{SIEGE}[--seed 1 -b 1 --mode safety --workload siege]")
def barriers_pile_up() -> None:
    """Histories grow by a record with each barrier, whoever puts it there."""
    older_barriers_stay()  # here the simulator alone must notice


@mutant(
    "all objects or none",
    "docs/internals/protocol.md, one record for all objects; paper Figure 3, 1000-1030",
    f"{RULES}::test_a_record_enters_all_its_histories",
)
def accepted_on_the_first_object_only() -> None:
    """A record enters the history of its first object only."""
    accepting = latest_call(acceptance.accept)

    def set_the_first(real, store, obj, history):
        if obj == accepting.record.objects[0]:
            real(store, obj, history)

    wrap(acceptance._set, set_the_first, inside=acceptance.accept)


@mutant(
    "what was accepted on an object last takes the place of what was before",
    HISTORIES,
    "tests/protocol/replica/test_admission.py::test_copies_that_are_never_finished_fill_no_history",
)
def renewed_records_stay() -> None:
    """A copy stands beside what it renews, and beside all older copies."""
    replace(acceptance._with_copy, lambda history, copy, barrier, obj: ReplicaHistory((*history.records, copy)))


@mutant(
    "a COPY stands with its barrier",
    HISTORIES,
    f"{RULES}::test_what_was_promised_with_a_barrier_holds_when_a_later_record_goes",
    f"{RULES}::test_a_copy_stands_with_its_barrier",
)
def copies_stand_alone() -> None:
    """When a copy is skipped, its server takes again what the barrier was to keep out."""
    wrap(
        acceptance._with_copy,
        lambda real, history, copy, *rest: ReplicaHistory((real(history, copy, *rest).base, copy)),
    )


@mutant(
    "a COPY removes what can never be established",
    SKIP,
    f"{RULES}::test_a_copy_removes_contenders_everywhere",
)
def nothing_is_skipped() -> None:
    """Contenders stay on their other objects."""
    returns(acceptance._skip_elsewhere, None)


@mutant("renewals too", SKIP, f"{RULES}::test_a_renewal_removes_contenders_everywhere")
def renewals_skip_nothing() -> None:
    """Only a COPY of the initial candidate removes contenders."""
    wrap(acceptance._skip_elsewhere, lambda real, store, copy, *rest: copy.starts_segment and real(store, copy, *rest))


@mutant("begun after bot", SKIP, f"{RULES}::test_a_copy_spares_what_did_not_begin_after_bot")
def established_is_skipped() -> None:
    """A COPY removes what lies below its bot."""
    returns(acceptance._began_after_bot, True)


@mutant("y.src > bot and not > lt_co", SKIP, f"{RULES}::test_a_renewal_removes_contenders_everywhere")
def only_above_lt_co_is_skipped() -> None:
    """Contenders between bot and the copied record stay."""
    replace(acceptance._began_after_bot, lambda record, copy, obj: record.src > copy.conditioned_on(obj))


@mutant("never the base", SKIP, f"{RULES}::test_a_copy_never_removes_a_base")
def bases_are_skipped() -> None:
    """A COPY removes a contender even where it is a base."""
    replace(acceptance._is_unproven_head, lambda record, history: record in history)
    wrap(
        acceptance._skip_elsewhere, lambda real, store, copy, history, obj, base: real(store, copy, history, obj, None)
    )


@mutant("bot becomes the base", HISTORIES, f"{RULES}::test_a_copy_of_a_proven_source_proves_it_on_siblings")
def nothing_is_proved() -> None:
    """A COPY leaves bases as they are."""
    returns(acceptance._proves, False)


@mutant(
    "wherever the record stands",
    HISTORIES,
    f"{RULES}::test_a_method_proves_what_it_is_conditioned_on",
    f"{RULES}::test_a_copy_of_a_proven_source_proves_it_on_siblings",
)
def proved_on_one_object_only() -> None:
    """The proof does not reach the siblings."""
    returns(acceptance.prove_elsewhere, None)


@mutant("a later barrier stays", HISTORIES, f"{RULES}::test_proof_on_a_sibling_leaves_a_later_barrier")
def proof_takes_barriers_away() -> None:
    """What is proved on a sibling takes the barrier there away."""
    replace(acceptance.based_on_head, lambda history: ReplicaHistory([history.head]), inside=acceptance._prove_on)


@mutant("siblings keep their own record", HISTORIES, f"{RULES}::test_a_sibling_keeps_its_own_record_of_what_is_proved")
def only_the_same_record_is_proved() -> None:
    """A sibling with a later copy of what is proved does not learn that."""

    def prove_the_same(real, store, sibling, proof):
        if acceptance.history_of_sibling(store, sibling).head == proof:
            real(store, sibling, proof)

    wrap(acceptance._prove_on, prove_the_same)


@mutant(
    "also within a segment",
    HISTORIES,
    f"{RULES}::test_a_renewal_proves_the_bot_of_its_segment",
)
def only_starts_of_segments_prove() -> None:
    """A renewal proves nothing, and takes the place of what is established."""
    wrap(acceptance._proves, lambda real, copy, version, obj: copy.starts_segment and real(copy, version, obj))


@mutant("bot names a version", HISTORIES, f"{RULES}::test_bot_names_a_version_and_no_record")
def bot_names_a_record() -> None:
    """Who has a later copy of bot does not know it for that, and lets it go."""

    def base(history, copy, obj):
        return history.head if acceptance._proves(copy, history.head.lt, obj) else history.base

    replace(acceptance._base, base)


@mutant(
    "a METHOD stands with what it builds on",
    HISTORIES,
    f"{RULES}::test_a_missing_base_is_inserted_with_its_version",
    f"{RULES}::test_a_method_stands_with_what_it_builds_on",
)
def missing_bases_stay_missing() -> None:
    """A server that missed the base keeps its old one."""
    wrap(acceptance._with_method, lambda real, history, method, built_on: real(history, method, history.head))


@mutant("a copied record never becomes a base", HISTORIES, f"{RULES}::test_what_a_copy_copies_never_becomes_a_base")
def sources_become_bases() -> None:
    """What a COPY copies becomes the base, established or not."""
    replace(acceptance._proves, lambda copy, version, obj: version == copy.src)


@mutant(
    "but for what is copied on one object alone",
    HISTORIES,
    f"{RULES}::test_a_copy_of_a_proven_source_proves_it_on_siblings",
)
def copies_alone_prove_nothing() -> None:
    """Siblings never learn that what they have is established."""
    replace(acceptance._proves, lambda copy, version, obj: version == copy.bottom(obj))
