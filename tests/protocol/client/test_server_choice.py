"""Whom a client does without, and for how long."""

from itertools import pairwise

from qunfs.protocol.client.server_choice import ServerSuspicion
from qunfs.protocol.model.authenticator import MAC_BYTES
from qunfs.protocol.model.history import ZERO_HISTORY, Kind
from qunfs.protocol.model.messages import SignedHistory
from qunfs.protocol.model.quorum import threshold
from tests.simulation.scripted import LIAR, A, B, Scripted


def test_who_was_left_out_is_tried_again_when_nothing_helps() -> None:
    """Keys were changed while the client was at work: as many disagree as cannot lie."""
    suspicion = ServerSuspicion(threshold(1))
    for issuer in (0, 2, 4, 5):
        for reporter in (1, 3):
            suspicion.accuse(issuer, reporter)
    assert suspicion.preference(7).view == 0, "every view has a server that is left out"
    attempts = 0
    while suspicion.preference(7).view == 0:
        suspicion.reconsider()
        attempts += 1
        assert attempts < 20
    assert not any(suspicion.left_out(server) for server in (0, 2, 4, 5))


def test_who_is_malevolent_is_left_out_again_as_soon_as_it_is_accused() -> None:
    suspicion = ServerSuspicion(threshold(1))
    for _ in range(3):
        suspicion.accuse(5, 1)
        suspicion.accuse(5, 3)
        assert suspicion.left_out(5)
        for _ in range(20):
            suspicion.reconsider()
        assert suspicion.preference(0).view


def test_doubts_that_do_not_help_are_dropped() -> None:
    """Servers 2 and 7 lied once, are honest now, and are needed, since others are down."""
    system = threshold(b=1, t=2)
    suspicion = ServerSuspicion(system)
    suspicion.reached([server for server in range(system.n) if server != 0])
    for reporter in (1, 3, 4, 8):
        suspicion.accuse(2, reporter)
    for reporter in (2, 3, 6, 1, 4, 8):
        suspicion.accuse(7, reporter)
    attempts = 0
    doubted = set()
    while suspicion.left_out(2) or not attempts:
        suspicion.reconsider()
        doubted.add(suspicion.left_out(2))
        attempts += 1
        assert attempts < 20
    assert True in doubted, "they are what explains all complaints"


def _accused(suspicion: ServerSuspicion, server: int) -> None:
    for reporter in (1, 2):
        suspicion.accuse(server, reporter)
    assert suspicion.left_out(server)


def test_who_was_left_out_and_is_connected_anew_is_pardoned() -> None:
    """What others said of it is forgotten, and what it said of others; not what others said of each other."""
    suspicion = ServerSuspicion(threshold(1))
    suspicion.accuse(3, 5)
    suspicion.accuse(3, 1)
    _accused(suspicion, 5)
    assert suspicion.pardon(0) == [], "it was connected all the while"
    suspicion.returned |= 1 << 5
    assert suspicion.pardon(0) == [5]
    assert not suspicion.left_out(5)
    assert not suspicion.left_out(3), "5 may have lied"
    suspicion.accuse(3, 2)
    assert suspicion.left_out(3)


def test_who_was_connected_anew_before_it_was_left_out_is_not_pardoned_for_that() -> None:
    suspicion = ServerSuspicion(threshold(1))
    suspicion.returned |= 1 << 5
    _accused(suspicion, 5)
    assert suspicion.pardon(0) == []
    assert suspicion.left_out(5)


def test_a_liar_that_connects_again_and_again_is_pardoned_ever_less() -> None:
    suspicion = ServerSuspicion(threshold(1))
    pardons = []
    for operation in range(10_000):
        suspicion.returned |= 1 << 5
        if suspicion.pardon(operation):
            pardons.append(operation)
        if not suspicion.left_out(5):
            _accused(suspicion, 5)
    gaps = [later - earlier for earlier, later in pairwise(pardons)]
    assert 5 < len(pardons) <= 12
    assert all(later >= 2 * earlier for earlier, later in pairwise(gaps))


def test_a_client_shows_a_server_again_that_was_replaced() -> None:
    """Its MACs were bad for all; an honest one is there now, whose history is the same."""
    world = Scripted((B,))
    world.send(world.request(Kind.METHOD, (B,)), range(5))
    world.bad_macs_for = frozenset(range(5))
    client = world.client()
    for server in range(6):
        client.connected(server, world.now)
    world.refused_append(client, B)
    assert client._suspicion.left_out(LIAR)
    cache = client._context.cache
    cache.note((A,), (SignedHistory(ZERO_HISTORY, b"?"),), 1 << LIAR, {LIAR: bytes(MAC_BYTES * world.quorums.n)})
    world.bad_macs_for = frozenset()
    client.disconnected(LIAR, world.now)
    client.connected(LIAR, world.now)
    assert client.counters["pardons"] == 1
    assert not client._suspicion.left_out(LIAR)
    assert LIAR not in cache.histories(A), "its MACs may be bad, and it would say that it is unchanged"


def test_a_complaint_is_explained_by_either_side() -> None:
    """Two liars complain of three correct servers each: doing without those three leaves no quorum."""
    system = threshold(2)
    suspicion = ServerSuspicion(system)
    for reporter, victims in ((0, (2, 3)), (1, (4, 5))):
        for victim in victims:
            suspicion.accuse(victim, reporter)
    suspicion.reconsider()
    assert suspicion._explanations == [(0, 1)], "no correct server need be left out"
    assert suspicion.preference(0).view


def test_who_refuses_for_no_reason_does_not_accept() -> None:
    """Server 0 finds the MACs of 4 bad, so either may lie.  When one of them refuses as well, that one does."""
    for refusing in (0, 4):
        suspicion = ServerSuspicion(threshold(1))
        suspicion.accuse(4, 0)
        suspicion.reconsider()
        assert suspicion._explanations == [(4,), (0,)]
        suspicion.refused(1 << refusing, 0)
        suspicion.reconsider()
        assert suspicion._explanations == [(refusing,)]


def test_an_explanation_has_no_more_liars_than_there_can_be() -> None:
    """Server 0 issues a bad MAC to 1 and complains of 2.  To leave out 2 and not count on 1 would take two liars."""
    suspicion = ServerSuspicion(threshold(1))
    suspicion.accuse(0, 1)
    suspicion.accuse(2, 0)
    suspicion.reconsider()
    assert suspicion._explanations == [(0,)]
    assert suspicion.preference(0).to_ask[-1] == 0


def test_servers_that_are_silent_in_turn_are_all_left_out() -> None:
    suspicion = ServerSuspicion(threshold(3))
    suspicion.accuse(0, 9)
    for server in (1, 2):
        suspicion.refused(0, 1 << server)
        suspicion.reconsider()
    assert [server for server in range(16) if suspicion.left_out(server)] == [0, 1, 2]


def test_a_correct_server_that_once_refused_is_not_left_out_for_ever() -> None:
    """Server 1 was busy once.  The liar, 0, takes barriers and is silent at every copy."""
    suspicion = ServerSuspicion(threshold(1))
    suspicion.accuse(1, 0)
    suspicion.refused(1 << 1, 0)
    for _ in range(4):
        for silent in (0, 1 << 0):
            suspicion.refused(0, silent)
            suspicion.reconsider()
    assert not suspicion.left_out(1)


def test_three_silences_that_nothing_explains_end_the_doubts() -> None:
    suspicion = ServerSuspicion(threshold(1))
    _accused(suspicion, 5)
    for _ in range(3):
        assert suspicion.left_out(5)
        suspicion.missed(1 << 3)
    assert not suspicion.left_out(5)


def test_of_two_in_a_dispute_the_one_that_accepts_is_kept() -> None:
    for idle in (0, 4):
        suspicion = ServerSuspicion(threshold(1))
        suspicion.accuse(4, 0)
        suspicion.agreed(0b111111 & ~(1 << idle))
        suspicion.reconsider()
        assert [server for server in range(6) if suspicion.left_out(server)] == [idle]


def test_refusals_and_failures_beside_a_rival_do_not_count() -> None:
    suspicion = ServerSuspicion(threshold(1))
    suspicion.accuse(4, 0)
    suspicion.refused(1 << 0, 0)
    for _ in range(20):
        suspicion.met_rival()
        suspicion.reconsider()
        assert suspicion.left_out(4)


def test_what_other_clients_do_is_no_reason_to_doubt_others() -> None:
    suspicion = ServerSuspicion(threshold(1))
    suspicion.accuse(4, 0)
    suspicion.refused(1 << 1, 0)
    for _ in range(50):
        suspicion.reconsider(blames_guess=False)
    assert suspicion.left_out(4)


def test_a_liar_that_reorders_the_explanations_is_left_out_all_the_same() -> None:
    """Server 0 agrees while the other is doubted, and stops when its own turn would come."""
    suspicion = ServerSuspicion(threshold(1))
    suspicion.accuse(4, 0)
    doubted = []
    for idle in [4] * 6 + [0] * 6:
        for _ in range(4):
            suspicion.agreed(0b111111 & ~(1 << idle))
        suspicion.reconsider()
        doubted += [server for server in range(6) if suspicion.left_out(server)]
    assert doubted == [4] * 6 + [0] * 6
