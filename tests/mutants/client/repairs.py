"""Broken repairs: which views are looked at, which step is taken, and what evidence goes with it."""

from itertools import chain, islice

from qunfs.protocol.client import repair, repair_plan
from qunfs.protocol.client.history_cache import HistoryCache
from qunfs.protocol.client.repair_plan import Planner
from tests.mutants.client._patches import always, with_arguments
from tests.mutants.mutant import mutant
from tests.mutants.patching import replace, returns, wrap

PLANNING = "qunfs/protocol/client/repair_plan.py"
CHAINS = "qunfs/protocol/client/repair.py"
REPAIR = "docs/internals/protocol.md, repair; paper 3.4"

PLANS = "tests/protocol/client/test_repair_plan.py"
SIEGE = "tests/simulation/test_siege.py::test_a_siege"
SCENARIOS = "tests/protocol/test_scenarios.py"
SIBLINGS = f"{SCENARIOS}::test_what_is_proven_only_on_siblings_is_found_there"
LONG = "tests/protocol/adversaries/test_alone.py::test_a_chain_of_rivals_of_any_length_costs_the_same"
IN_THE_WAY = "tests/protocol/adversaries/test_alone.py::test_only_what_is_in_the_way_is_repaired"


@mutant("greatest ObjCand first", REPAIR, PLANS)
def least_candidate_first() -> None:
    """A repair begins at the oldest candidate."""

    def ascending(real, self, index):
        return sorted(real(self, index), key=lambda obj: self.classes[index][obj].obj_cand.src)

    wrap(repair_plan._ClassifiedViews.unready, ascending)


@mutant("c.objects if c is multi-object and not proven", REPAIR, PLANS)
def joint_records_repaired_on_one_object() -> None:
    """A barrier is put on one object of a joint record."""
    replace(repair_plan._ClassifiedViews.repaired_together, lambda self, obj, source: (obj,))


@mutant("a joint record that a sibling disagrees on waits", REPAIR, PLANS)
def disagreeing_siblings_are_repaired_along() -> None:
    """A joint repair goes on though a sibling has another candidate."""
    returns(repair_plan._ClassifiedViews.is_candidate_of_all, True)


@mutant("inline repair if c is the latest everywhere in G", REPAIR, PLANS)
def inline_repair_below_the_latest() -> None:
    """Adoption is asked for where something later keeps servers from it."""
    returns(repair_plan._ClassifiedViews.is_latest_of_all, True)


@mutant("inline repair if c is the latest everywhere in G", REPAIR, PLANS)
def no_inline_repair() -> None:
    """Every repair takes a barrier and a copy."""
    returns(repair_plan._ClassifiedViews.is_latest_of_all, False)


@mutant("BARRIER for those that are neither ready nor to be copied", REPAIR, PLANS)
def barriers_again_and_again() -> None:
    """Objects that are under a barrier get another."""
    returns(repair_plan._ClassifiedViews._copy_view, None)


@mutant(
    "a view for each latest record", "qunfs/protocol/client/repair_plan.py", f"{PLANS}::test_a_liar_on_top_is_left_out"
)
def one_view_only() -> None:
    """The least suspected servers are shown, whatever they show."""
    returns(Planner._view_masks_by_latest, ())


@mutant("a view for each latest record", PLANNING, f"{SIEGE}[--seed 3 -b 3 --mode liveness --workload siege]")
def views_are_tried_in_their_order() -> None:
    """A client tries the first of all quorums, and b servers are in each of them."""

    def enumerated(self, obj, held, ahead, pools=(0,)):
        ranked = [s for s in self._ranked(obj, held[0]) if all(s in h for h in held)]
        return self._quorums.views_within(sorted(ranked, key=lambda s: not ahead >> s & 1), 128)

    replace(Planner._view_masks, enumerated)


@mutant(
    "barriers go on the latest view",
    "qunfs/protocol/client/repair_plan.py",
    f"{PLANS}::test_a_barrier_is_above_all_that_is_shown",
)
def barriers_below_what_is_shown() -> None:
    """Whoever shows something later than the barrier refuses it."""
    replace(
        repair_plan._ClassifiedViews.latest_view,
        lambda self, indexes, objects: min((self.latest(index, objects), index) for index in indexes)[1],
    )


@mutant("a chain of candidates is cut where it is in the way", CHAINS, SIBLINGS)
def chains_are_read_as_a_whole() -> None:
    """A repair reads the objects of all candidates that overlap, more than a message may name."""
    returns(repair._fit_one_read, True)


@mutant("a chain of candidates is cut where it is in the way", CHAINS, f"{IN_THE_WAY}[1-own]", LONG)
def chains_are_followed() -> None:
    """The siblings of candidates that need not be repaired are asked for, and theirs."""
    siblings_are_repaired_for_themselves()
    with_arguments(repair_plan._needs_siblings, cuts_chain=False)


@mutant("only candidates in the way are repaired", CHAINS, IN_THE_WAY)
def siblings_are_repaired_for_themselves() -> None:
    """Each object that a repair has read is repaired, whether what is wanted needs it or not."""
    replace(repair_plan._of_wanted_objects, lambda unready, wanted: unready)


@mutant("what siblings prove counts in repairs", CHAINS, SIBLINGS)
def siblings_prove_nothing_to_repairs() -> None:
    """The greatest candidate is established, as a sibling shows that does not fit into the read: it is so for ever."""
    replace(Planner.proofs, lambda self, objects: self._evidence(objects, self._quorums.n), inside=Planner.repair)


@mutant("heads that only liars may have come last in evidence", CHAINS, SIBLINGS)
def phantoms_crowd_siblings_out() -> None:
    """A liar's head names objects that nobody has heard of, which displace those that prove something."""
    always("exceeds_malevolent", inside=Planner._related)
    returns(HistoryCache.of, True, inside=Planner._related)


@mutant("rotate among plans", PLANNING, PLANS)
def one_plan_only() -> None:
    """The first plan is tried for ever."""
    returns(repair_plan._plan_number, 0)


@mutant("objects that are written together are put under barriers together", PLANNING, PLANS)
def one_barrier_after_the_other() -> None:
    """A turn is over before the last object is repaired."""
    with_arguments(Planner._barrier_or_inline, wanted=frozenset())


@mutant("rotate among plans", PLANNING, PLANS)
def inline_repair_for_ever() -> None:
    """A liar that claims to hold a record has it adopted for ever."""
    returns(repair_plan._may_repair_inline, True)


@mutant("siblings that a repair needs are read", REPAIR, PLANS)
def siblings_are_not_read() -> None:
    """A joint record is given up when a sibling's histories are not at hand."""
    returns(repair_plan._needs_siblings, False)


@mutant("proofs pool over all replies", REPAIR, PLANS)
def proofs_of_one_view_only() -> None:
    """A proof counts only in the view that shows it."""
    first = None

    def remembered(real, *args):
        nonlocal first
        first = real(*args)
        return first

    wrap(Planner._first_views, remembered)
    replace(Planner.proofs, lambda self, objects: first, inside=Planner.searched_views)


@mutant("no more evidence than is needed", PLANNING, PLANS)
def all_evidence_always() -> None:
    """One history with a bad MAC has every repair refused."""

    def everything_first(real, self, kind, objects):
        return chain([self._evidence(objects, self._quorums.n)], islice(real(self, kind, objects), 1, None))

    wrap(Planner._growing_evidence, everything_first)
