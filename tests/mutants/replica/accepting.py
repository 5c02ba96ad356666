"""Broken acceptance: what becomes of histories and versions."""

from qunfs.protocol.replica import acceptance as a
from qunfs.protocol.replica import state_machine as r
from qunfs.protocol.store import held_object as h
from qunfs.protocol.store import versions as v
from server import service as s
from tests.mutants.mutant import become, mutant, rewrite

SERVER = "paper Figure 3, 1000-1030"
SKIP = "docs/protocol.md, skip rule"
PROOF_RULE = "docs/protocol.md, proof in place of deduction"
KEPT = "docs/protocol.md, kept versions"

SCENARIOS = "tests/protocol/test_scenarios.py"
RULES = "tests/protocol/test_rules_acceptance.py"
VERSIONS = "tests/store/test_versions.py"


@mutant("older barriers are dropped", SERVER, f"{RULES}::test_a_barrier_takes_the_place_of_older_ones")
def older_barriers_stay() -> None:
    """Every barrier stays until something is established above it."""
    rewrite(a.accept, ("[r for r in history.records if r.kind is not _BARRIER]", "[*history.records]"))


@mutant("all objects or none", SERVER, f"{RULES}::test_a_record_enters_all_its_histories")
def accepted_on_the_first_object_only() -> None:
    """A record enters the history of its first object only."""
    rewrite(
        a.accept,
        ("_set(store, objects[place], changed[place])", "place or _set(store, objects[0], changed[0])"),
    )


@mutant(
    "what was accepted on an object last takes the place of what was before",
    "docs/protocol.md, histories",
    "tests/protocol/test_rules_server.py::test_copies_that_are_never_finished_fill_no_history",
)
def renewed_records_stay() -> None:
    """A copy stands beside what it renews, and beside all older copies."""
    rewrite(
        a.accept, ("(_base(history, record, objects[place]), follows[place], record)", "(*history.records, record)")
    )


@mutant(
    "a COPY stands with its barrier",
    "docs/protocol.md, histories",
    f"{RULES}::test_what_was_promised_with_a_barrier_holds_when_a_later_record_goes",
    f"{RULES}::test_a_copy_stands_with_its_barrier",
)
def copies_stand_alone() -> None:
    """When a copy is skipped, its server takes again what the barrier was to keep out."""
    rewrite(a.accept, ("objects[place]), follows[place], record)", "objects[place]), record)"))


PERSIST = "tests/protocol/test_rules_persist.py"


@mutant("no history that is not durable leaves the server", SERVER, PERSIST)
def send_before_persist() -> None:
    """Replies go out before the commit."""
    rewrite(
        s.Service._answer,
        ("self._store.commit()", "self._dispatch(sends)\n    self._store.commit()\n    sends = []"),
    )


@mutant("no history that is not durable leaves the server", SERVER, PERSIST)
def send_before_persist_on_ticks() -> None:
    """What time brings about goes out without a commit."""
    rewrite(s.Service._tick, ("self._answer(", "self._dispatch("))


@mutant("no history that is not durable leaves the server", SERVER, "tests/store/test_service.py")
def send_the_first_part_before_persist() -> None:
    """Of a wake-up with much to answer, the first part goes out without a commit."""
    rewrite(
        s.Service.on_frames,
        ("self._answer(sends)\n            sends, size", "self._dispatch(sends)\n            sends, size"),
    )


@mutant(
    "nothing goes back from what is known to be established",
    PROOF_RULE,
    f"{RULES}::test_nothing_goes_back_from_what_is_established",
)
def bases_are_gone_back_from() -> None:
    """A server has a version as its state that is older than its base."""
    rewrite(r._is_current, (" or (built_on is not None and history.base.src > built_on[place])", ""))


# ---- skip rule


@mutant("a COPY removes what can never be established", SKIP, f"{RULES}::test_a_copy_removes_contenders_everywhere")
def nothing_is_skipped() -> None:
    """Contenders stay on their other objects."""
    become(a._skip_elsewhere, lambda store, accepted, history, obj, base: None)


@mutant("renewals too", SKIP, f"{RULES}::test_a_renewal_removes_contenders_everywhere")
def renewals_skip_nothing() -> None:
    """Only a COPY of the initial candidate removes contenders."""
    rewrite(a.accept, ("if kind is not _METHOD:", "if kind is not _METHOD and record.starts_segment:"))


@mutant("begun after bot", SKIP, f"{RULES}::test_a_copy_spares_what_did_not_begin_after_bot")
def established_is_skipped() -> None:
    """A COPY removes what lies below its bot."""
    rewrite(a._skip_elsewhere, (" or dead.src <= accepted.bottom(obj)", ""))


@mutant("y.src > bot and not > lt_co", SKIP, f"{RULES}::test_a_renewal_removes_contenders_everywhere")
def only_above_lt_co_is_skipped() -> None:
    """Contenders between bot and the copied record stay."""
    rewrite(a._skip_elsewhere, ("accepted.bottom(obj)", "accepted.conditioned_on(obj)"))


@mutant("never the base", SKIP, f"{RULES}::test_a_copy_never_removes_a_base")
def bases_are_skipped() -> None:
    """A COPY removes a contender even where it is a base."""
    rewrite(
        a._skip_elsewhere,
        ("dead is history.base or dead is base or ", ""),
        ("other.head == dead and other.base != dead", "dead in other.records"),
    )


@mutant(
    "the head falls back to the newest remaining version",
    SKIP,
    f"{RULES}::test_a_copy_removes_contenders_everywhere",
    f"{VERSIONS}::test_the_head_follows_the_history",
)
def head_stays() -> None:
    """The rows of a version that was skipped stay the object's state."""
    rewrite(v.VersionStore.set_history, ("if head is not old:", "if False:"))


# ---- proof rule


@mutant("bot becomes the base", PROOF_RULE, f"{RULES}::test_a_copy_of_a_proven_source_proves_it_on_siblings")
def nothing_is_proved() -> None:
    """A COPY leaves bases as they are."""
    become(a._base, lambda history, accepted, obj: history.base)


@mutant(
    "wherever the record stands",
    PROOF_RULE,
    f"{RULES}::test_a_method_proves_what_it_is_conditioned_on",
    f"{RULES}::test_a_copy_of_a_proven_source_proves_it_on_siblings",
)
def proved_on_one_object_only() -> None:
    """The proof does not reach the siblings."""
    rewrite(a.prove_elsewhere, ("for sibling in proof.whole:", "for sibling in ():"))


@mutant("a later barrier stays", PROOF_RULE, f"{RULES}::test_proof_on_a_sibling_leaves_a_later_barrier")
def proof_takes_barriers_away() -> None:
    """What is proved on a sibling takes the barrier there away."""
    rewrite(a.prove_elsewhere, ("if r.lt >= head.lt", "if r is head"))


@mutant("siblings keep their own record", PROOF_RULE, f"{RULES}::test_a_sibling_keeps_its_own_record_of_what_is_proved")
def only_the_same_record_is_proved() -> None:
    """A sibling with a later copy of what is proved does not learn that."""
    rewrite(a.prove_elsewhere, ("head.src == proof.src", "head == proof"))


@mutant(
    "also within a segment",
    PROOF_RULE,
    f"{RULES}::test_a_renewal_proves_the_bot_of_its_segment",
)
def only_starts_of_segments_prove() -> None:
    """A renewal proves nothing, and takes the place of what is established."""
    rewrite(a._base, ("if is_proven", "if accepted.starts_segment and is_proven"))


@mutant("bot names a version", PROOF_RULE, f"{RULES}::test_bot_names_a_version_and_no_record")
def bot_names_a_record() -> None:
    """Who has a later copy of bot does not know it for that, and lets it go."""
    rewrite(a._base, ("version = history.head.src", "version = history.head.lt"))


@mutant(
    "a METHOD stands with what it builds on",
    PROOF_RULE,
    f"{RULES}::test_a_missing_base_is_inserted_with_its_version",
    f"{RULES}::test_a_method_stands_with_what_it_builds_on",
)
def missing_bases_stay_missing() -> None:
    """A server that missed the base keeps its old one."""
    rewrite(a.accept, ("latest if latest == follows[place] else follows[place]", "history.head"))


@mutant("a copied record never becomes a base", PROOF_RULE, f"{RULES}::test_what_a_copy_copies_never_becomes_a_base")
def sources_become_bases() -> None:
    """What a COPY copies becomes the base, established or not."""
    rewrite(a._base, ("version == accepted.bottom(obj)", "version == accepted.src"))


@mutant(
    "but for what is copied on one object alone",
    PROOF_RULE,
    f"{RULES}::test_a_copy_of_a_proven_source_proves_it_on_siblings",
)
def copies_alone_prove_nothing() -> None:
    """Siblings never learn that what they have is established."""
    rewrite(a._base, (" or (accepted.whole != accepted.objects and version == accepted.src)", ""))


@mutant(
    "adoption follows directly on what is there",
    "docs/protocol.md, vouched adoption",
    "tests/protocol/test_rules_adoption.py::test_who_lacks_what_a_record_follows_does_not_adopt_it",
)
def adoption_of_whatever_is_current() -> None:
    """A server adopts a record without what it stands with."""
    become(r._follows, lambda record, own: True)


# ---- versions


@mutant(
    "a version in a history is never collected", KEPT, f"{VERSIONS}::test_versions_of_the_history_are_never_collected"
)
def versions_of_histories_collected() -> None:
    """The oldest versions go, in the history or not."""
    rewrite(
        v.VersionStore._collect, ("{record.src for record in known.history.records} | safe", "{known.head.lt} | safe")
    )


@mutant(
    "what the next record builds on is kept",
    KEPT,
    "tests/protocol/test_hostile_input.py::test_the_version_that_an_update_is_conditioned_on_outlives_the_update",
    f"{VERSIONS}::test_a_version_just_added_and_its_parent_are_not_collected_at_once",
)
def parents_of_new_versions_collected() -> None:
    """A version that is about to be the base may go before it is."""
    rewrite(v.VersionStore._collect, ("spared.parent is not None and", "False and"))


@mutant("a record needs its version", KEPT, f"{VERSIONS}::test_a_history_needs_its_versions")
def records_without_versions() -> None:
    """A history may hold records whose versions are gone."""
    rewrite(
        h.HeldObject.take,
        (
            'raise VersionMissing(f"the version of {record} is in the history but not held")',
            "head = self.head",
        ),
    )
