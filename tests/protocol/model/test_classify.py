"""Figure 3, lines 700-712, 800, 1100-1118 and 1200-1206, with proof in place of order >= q for objects."""

from collections.abc import Callable

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from qunfs.protocol.model.classify import (
    Proof,
    Request,
    RequestRefused,
    Setup,
    classify,
    proven,
    setup,
    setup_classified,
    setup_unanimous,
    unanimous,
)
from qunfs.protocol.model.history import (
    ZERO,
    ZERO_HISTORY,
    Candidate,
    Kind,
    ObjectHistorySet,
    ReplicaHistory,
    copy,
    method,
)
from qunfs.protocol.model.operation import Credentials, Operation
from qunfs.protocol.model.quorum import QuorumSystem, threshold
from tests.support.records import barrier_at, history_of, method_at, timestamp, view_of

Q = threshold(1)
O, P = 7, 8  # noqa: E741
QUORUM = 0b11111
SESSION = b"s" * 16


ONE = method_at(1, O)
RIVAL = method_at(1, O, digest=b"e")
TWO = method_at(2, O, on=ONE)
BAR = barrier_at(2, O)
HIGH = barrier_at(9, O)
JOINT = method_at(1, O, P)


def _view(*histories: ReplicaHistory, obj: int = O) -> ObjectHistorySet:
    shown = dict(enumerate(histories))
    return view_of(obj, shown)


def _classify(
    *histories: ReplicaHistory, evidence: tuple[ObjectHistorySet, ...] = ()
) -> tuple[Kind, Candidate, object]:
    view = _view(*histories)
    result = classify(Q, view, proven(Q, (view, *evidence)))
    return result.kind, result.obj_cand, result.bar_cand


WITH_ONE = history_of(ZERO, ONE)
BASED_ON_ONE = history_of(ONE)


def test_lines_710_711_method_on_the_initial_candidate() -> None:
    assert _classify(*[ZERO_HISTORY] * 5) == (Kind.METHOD, ZERO, None)


def test_lines_710_711_method_when_the_latest_is_in_a_quorum() -> None:
    assert _classify(*[WITH_ONE] * 5) == (Kind.METHOD, ONE, None)


@pytest.mark.parametrize("holders", [3, 4])
def test_line_705_barrier_when_the_latest_is_repairable_only(holders: int) -> None:
    """Line 1201: order >= r makes ONE the object candidate; it is latest but not proven."""
    assert _classify(*[WITH_ONE] * holders, *[ZERO_HISTORY] * (5 - holders)) == (Kind.BARRIER, ONE, None)


@pytest.mark.parametrize("holders", [1, 2])
def test_line_705_barrier_when_the_latest_is_incomplete(holders: int) -> None:
    assert _classify(*[WITH_ONE] * holders, *[ZERO_HISTORY] * (5 - holders)) == (Kind.BARRIER, ZERO, None)


def test_line_705_barrier_for_contenders() -> None:
    rival = history_of(ZERO, RIVAL)
    assert _classify(WITH_ONE, WITH_ONE, WITH_ONE, rival, rival)[:2] == (Kind.BARRIER, ONE)


def test_proof_by_base_needs_more_than_can_lie() -> None:
    """The version that b+1 histories have as their base is established, that record of it perhaps not."""
    once, twice = ([BASED_ON_ONE] * bases + [ZERO_HISTORY] * (5 - bases) for bases in (1, 2))
    assert not proven(Q, [_view(*once)]).of_version(ONE)
    assert proven(Q, [_view(*twice)]).of_version(ONE)
    assert ONE not in proven(Q, [_view(*twice)])
    assert _classify(*twice) == (Kind.BARRIER, ONE, None)


def test_what_is_proven_is_a_source_whatever_its_order() -> None:
    based = history_of(ONE, BAR)
    without = history_of(ZERO, BAR)
    assert _classify(based, based, without, without, without) == (Kind.COPY, ONE, BAR)
    assert _classify(based, without, without, without, without) == (Kind.COPY, ZERO, BAR)


def test_lines_707_708_copy_when_a_quorum_has_the_latest_barrier() -> None:
    with_barrier = history_of(ZERO, ONE, BAR)
    assert _classify(*[with_barrier] * 5) == (Kind.COPY, ONE, BAR)


def test_line_707_a_repairable_barrier_is_not_enough() -> None:
    """Line 1201 makes it the barrier candidate; copying needs it in a quorum."""
    with_barrier = history_of(ZERO, ONE, BAR)
    assert _classify(*[with_barrier] * 4, WITH_ONE) == (Kind.BARRIER, ONE, BAR)


def test_line_707_the_barrier_must_be_the_latest() -> None:
    with_barrier = history_of(ZERO, ONE, BAR)
    kind, _, bar = _classify(*[with_barrier] * 4, history_of(ZERO, ONE, BAR, HIGH))
    assert (kind, bar) == (Kind.BARRIER, BAR)


def test_line_710_a_later_barrier_forbids_a_method() -> None:
    assert _classify(*[WITH_ONE] * 4, history_of(ZERO, ONE, BAR))[0] is Kind.BARRIER


def test_barriers_are_never_proven() -> None:
    view = _view(*[history_of(ZERO, BAR)] * 5)
    assert proven(Q, [view]).records == {ZERO}


def test_a_proof_on_one_object_holds_for_the_whole_operation() -> None:
    """JOINT is repairable on O; a quorum has it on P."""
    shown = [history_of(ZERO, JOINT)] * 4 + [ZERO_HISTORY]
    assert _classify(*shown)[0] is Kind.BARRIER
    proof = _view(history_of(JOINT), *[history_of(ZERO, JOINT)] * 4, obj=P)
    assert _classify(*shown, evidence=(proof,)) == (Kind.METHOD, JOINT, None)


# ---- s_setup


def _operation(*objects: int) -> Operation:
    return Operation(
        objects, ("ledger",) * len(objects), "ledger.append", 1, b"\xc0", Credentials(0, 0), 1, objects[0], SESSION, 1
    )


def _request(kind: Kind, *views: ObjectHistorySet, evidence: tuple[ObjectHistorySet, ...] = ()) -> Request:
    operation = _operation(*(v.obj for v in views)) if kind is Kind.METHOD else None
    return Request(kind, 3, SESSION, operation, views, evidence)


def test_lines_1101_1108_method() -> None:
    made = setup(Q, _request(Kind.METHOD, _view(*[WITH_ONE] * 5))).candidate
    assert (made.kind, made.lt.time, made.lt.barrier, made.lt.client) == (Kind.METHOD, 2, 0, 3)
    assert made.conditioned_on(O) == ONE.lt
    assert made.current(O) == ONE.lt


def test_lines_1109_1112_barrier() -> None:
    made = setup(Q, _request(Kind.BARRIER, _view(*[WITH_ONE] * 2, *[ZERO_HISTORY] * 3))).candidate
    assert (made.kind, made.lt.time, made.lt.barrier) == (Kind.BARRIER, 2, 1)
    assert made.current(O) == made.lt


def test_lines_1113_1116_copy() -> None:
    made = setup(Q, _request(Kind.COPY, _view(*[history_of(ZERO, ONE, BAR)] * 5))).candidate
    assert (made.kind, made.lt.time, made.lt.barrier) == (Kind.COPY, 3, 0)
    assert made.conditioned_on(O) == ONE.lt
    assert made.current(O) == BAR.lt
    assert made.segment == ONE.segment


def test_a_copy_of_the_initial_candidate_begins_a_version() -> None:
    made = setup(Q, _request(Kind.COPY, _view(*[history_of(ZERO, BAR)] * 5))).candidate
    assert (made.src, made.bot) == (made.lt, (ZERO.lt,))


def test_what_is_proven_is_copied_on_one_of_its_objects_alone() -> None:
    """The record names all objects of the version, so that it counts with those that touch them."""
    joint_barrier = barrier_at(2, O, P)
    made = setup(Q, _request(Kind.COPY, _view(*[history_of(ZERO, JOINT, joint_barrier)] * 5))).candidate
    assert (made.objects, made.whole, made.segment) == ((O,), (O, P), JOINT.segment)


def test_who_holds_what_builds_on_a_version_vouches_for_it() -> None:
    """TWO builds on ONE; whoever has let go of ONE for it counts towards that, but not instead of all who have it."""
    after = method_at(2, O, on=ONE)
    without = history_of(ZERO, HIGH)
    moved_on = history_of(after, HIGH)
    assert _classify(history_of(ZERO, ONE, HIGH), history_of(ONE, HIGH), moved_on, without, without) == (
        Kind.COPY,
        ONE,
        HIGH,
    )
    assert _classify(history_of(ZERO, ONE, HIGH), moved_on, without, without, without) == (Kind.COPY, ZERO, HIGH)


def test_more_servers_than_can_lie_say_what_a_version_is() -> None:
    """A liar twists the record that others have built on."""
    twisted = method(ONE.lt, (O, P), (ZERO.lt, ZERO.lt))
    after = method_at(2, O, on=ONE)
    shown = [
        history_of(ZERO, twisted, HIGH),
        *[history_of(ONE, after, HIGH)] * 2,
        history_of(ONE, HIGH),
        history_of(ZERO, HIGH),
    ]
    assert _classify(*shown) == (Kind.COPY, ONE, HIGH)


def test_copy_of_a_repairable_record_goes_on_with_its_segment() -> None:
    shown = [history_of(ZERO, TWO, HIGH)] * 3 + [history_of(ZERO, HIGH)] * 2
    made = setup(Q, _request(Kind.COPY, _view(*shown))).candidate
    assert (made.src, made.bottom(O)) == (TWO.src, TWO.bottom(O))


def test_a_repairable_record_of_several_objects_is_copied_on_all_of_them() -> None:
    joint_barrier = barrier_at(2, O, P)
    shown = [history_of(ZERO, JOINT, joint_barrier)] * 3 + [history_of(ZERO, joint_barrier)] * 2
    with pytest.raises(RequestRefused, match="on all its objects"):
        setup(Q, _request(Kind.COPY, _view(*shown)))
    both = setup(Q, _request(Kind.COPY, _view(*shown), _view(*shown, obj=P))).candidate
    assert both.objects == (O, P)
    assert not both.starts_segment


def test_a_joint_copy_copies_one_record() -> None:
    bar_p = barrier_at(2, P)
    one_p = method_at(1, P)
    views = _view(*[history_of(ZERO, ONE, BAR)] * 5), _view(*[history_of(ZERO, one_p, bar_p)] * 5, obj=P)
    with pytest.raises(RequestRefused, match="one record"):
        setup(Q, _request(Kind.COPY, *views))


@pytest.mark.parametrize("kind", [Kind.METHOD, Kind.BARRIER, Kind.COPY])
def test_kinds_must_be_what_the_views_call_for(kind: Kind) -> None:
    views = {
        Kind.METHOD: _view(*[WITH_ONE] * 5),
        Kind.BARRIER: _view(*[WITH_ONE] * 3, *[ZERO_HISTORY] * 2),
        Kind.COPY: _view(*[history_of(ZERO, ONE, BAR)] * 5),
    }
    for shown, view in views.items():
        sound = kind is shown or (kind, shown) == (Kind.BARRIER, Kind.COPY)
        if sound:
            assert setup(Q, _request(kind, view)).candidate.kind is kind
        else:
            with pytest.raises(RequestRefused):
                setup(Q, _request(kind, view))


def test_a_view_is_exactly_a_quorum_or_nothing_at_the_initial_version() -> None:
    with pytest.raises(RequestRefused, match="exactly a quorum"):
        setup(Q, _request(Kind.METHOD, _view(*[WITH_ONE] * 6)))
    with pytest.raises(RequestRefused, match="exactly a quorum"):
        setup(Q, _request(Kind.BARRIER, _view(WITH_ONE)))
    with pytest.raises(RequestRefused, match="exactly a quorum"):
        setup(Q, _request(Kind.BARRIER, ObjectHistorySet(O, ())))
    made = setup(Q, _request(Kind.METHOD, ObjectHistorySet(O, ()))).candidate
    assert (made.lt.time, made.conditioned_on(O), made.current(O)) == (1, ZERO.lt, ZERO.lt)


def test_one_timestamp_for_all_objects_above_all_of_them() -> None:
    one_p = [method_at(time, P) for time in (1, 8)]
    views = _view(*[WITH_ONE] * 5), _view(*[history_of(ZERO, *one_p)] * 5, obj=P)
    made = setup(Q, _request(Kind.METHOD, *views)).candidate
    assert made.lt.time == 9
    assert made.lt_co == (ONE.lt, one_p[1].lt)


def _renewed(source: Candidate, time: int) -> Candidate:
    return copy(
        timestamp(time), source.objects, (source.src,), (timestamp(time - 1, is_barrier=True),), continues=source
    )


def test_a_method_on_what_was_renewed_is_current_up_to_that() -> None:
    """It builds on the version and is taken by whoever has nothing later than the renewal, seen at once or counted."""
    renewal = _renewed(ONE, 9)
    for view in (_view(*[history_of(ZERO, renewal)] * 5), _view(*[history_of(ZERO, renewal)] * 4, history_of(renewal))):
        made = setup(Q, _request(Kind.METHOD, view)).candidate
        assert (made.lt_co, made.bot, made.cur) == ((ONE.lt,), (ONE.lt,), (renewal.lt,))


def test_a_later_copy_in_bases_proves_the_version_only() -> None:
    """One correct server may have that copy alone, and others something later than ONE: it has to be copied first."""
    renewal = _renewed(ONE, 9)
    view = _view(history_of(renewal), history_of(renewal), *[history_of(ZERO, ONE)] * 3)
    proof = proven(Q, (view,))
    assert renewal not in proof
    assert proof.of_version(renewal)
    assert proof.of_version(ONE)
    assert classify(Q, view, proof).kind is Kind.BARRIER


def test_holders_of_different_renewals_add_up() -> None:
    """Three have the version, each by another record of it; it may be established."""
    view = _view(
        history_of(ZERO, ONE),
        history_of(ZERO, _renewed(ONE, 5)),
        history_of(ZERO, _renewed(ONE, 9)),
        ZERO_HISTORY,
        ZERO_HISTORY,
    )
    assert classify(Q, view, Proof({ZERO})).obj_cand.src == ONE.lt


def test_renewing_something_old_does_not_make_it_new() -> None:
    """ONE is what TWO builds on, and a liar shows a later copy of it: TWO may be established, and goes on."""
    two = method_at(2, O, on=ONE)
    view = _view(*[history_of(ONE, two)] * 3, history_of(ZERO, ONE), history_of(ZERO, _renewed(ONE, 9)))
    assert classify(Q, view, Proof({ZERO, ONE})).obj_cand == two


def test_the_digest_binds_client_operation_views_and_evidence() -> None:
    """Compact timestamps, section 3.5: no two different requests make one timestamp."""
    view = _view(*[WITH_ONE] * 5)
    zero = _view(*[ZERO_HISTORY] * 5, obj=P)
    others = ObjectHistorySet.of(O, dict.fromkeys(range(1, 6), WITH_ONE), 0b111110)
    operation = _operation(O)
    requests = [
        Request(Kind.METHOD, 3, SESSION, operation, (view,), ()),
        Request(Kind.METHOD, 4, SESSION, operation, (view,), ()),
        Request(Kind.METHOD, 3, b"t" * 16, operation, (view,), ()),
        Request(Kind.METHOD, 3, SESSION, _operation(O), (others,), ()),
        Request(Kind.METHOD, 3, SESSION, operation, (view,), (zero,)),
        Request(Kind.METHOD, 3, SESSION, operation, (view,), (view, zero)),
    ]
    assert len({setup(Q, request).candidate.lt.digest for request in requests}) == len(requests)


# ---- the shorter way to the same candidate

HISTORIES = {
    obj: [
        ZERO_HISTORY,
        *[
            history_of(*records)
            for first in (method_at(1, obj), method_at(1, O, P))
            for second in (method_at(7, obj, on=first), barrier_at(2, obj))
            for records in ((ZERO, first), (first,), (ZERO, first, second), (first, second), (ZERO, second))
        ],
    ]
    for obj in (O, P)
}


@st.composite
def _sets(draw: st.DrawFn, obj: int) -> ObjectHistorySet:
    servers = draw(st.sampled_from([5, 5, 5, 5, 0, 0, 1, 4, 6]))
    pool = HISTORIES[obj]
    shown = draw(
        st.sampled_from(pool).map(lambda h: [h] * servers)
        | st.lists(st.sampled_from(pool), min_size=servers, max_size=servers)
    )
    first = draw(st.integers(0, 6 - servers))
    histories = {first + i: history for i, history in enumerate(shown)}
    return view_of(obj, histories)


@st.composite
def _requests(draw: st.DrawFn) -> Request:
    objects = draw(st.sampled_from([(O,), (P,), (O, P)]))
    views = [draw(_sets(obj)) for obj in objects]
    evidence = [draw(_sets(obj)) for obj in draw(st.sampled_from([(), (), (O,), (O, P)]))]
    kind = draw(st.sampled_from([Kind.METHOD, Kind.METHOD, Kind.BARRIER, Kind.COPY]))
    return _request(kind, *views, evidence=tuple(evidence))


_FIELDS = ("kind", "lt", "objects", "lt_co", "bot", "src", "cur", "wire")


def _outcome(make: Callable[[QuorumSystem, Request], Setup], request: Request) -> object:
    try:
        made = make(Q, request)
    except RequestRefused as error:
        return str(error)
    fields = [getattr(made.candidate, name) for name in _FIELDS]
    return fields, made.conditioned


@pytest.mark.full
@given(_requests())
@example(_request(Kind.METHOD, ObjectHistorySet(O, ()), _view(*[history_of(ZERO, JOINT)] * 5, obj=P)))
def test_unanimous_views_make_the_candidate_that_classification_makes(request: Request) -> None:
    assert _outcome(setup, request) == _outcome(setup_classified, request)
    exact = all(view.mask == 0 or Q.is_view(view.mask) for view in request.views)
    if request.kind is Kind.METHOD:
        usual = exact and all(unanimous(Q, view) for view in request.views)
        assert (setup_unanimous(Q, request) is not None) == usual
