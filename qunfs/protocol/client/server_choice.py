"""Whom a client asks, whose histories it shows, and whom it does without.

Nobody can tell which of two servers lies when one reports the other's MAC as bad (paper section 3.5).  So suspicion
only orders the servers; some are left out only when more found fault with them than can lie, or for as long as a repair
tries to do without them.  Whoever is proven to be malevolent comes last in every order, and is asked all the same when
there is no quorum without it.
"""

from collections.abc import Callable, Collection, Iterator, Sequence
from itertools import islice
from math import lcm
from typing import Final, NamedTuple

from qunfs.protocol.model.evidence import Evidence, Ground
from qunfs.protocol.model.history import LogicalTimestamp, ReplicaHistory
from qunfs.protocol.model.limits import DEFAULT_LIMITS
from qunfs.protocol.model.quorum import QuorumSystem, mask_of, servers_of

_PATIENCE: Final = 6
"""Attempts under one explanation: enough for a barrier, a copy and a method, each with something in its way."""
_LATE_US: Final = DEFAULT_LIMITS.time_ahead_max - DEFAULT_LIMITS.client_time_window_ns // 1000
"""A timestamp further ahead of this clock is late: a correct server with a slow clock may refuse it."""
_FUTURE_US: Final = DEFAULT_LIMITS.time_ahead_max + 2 * DEFAULT_LIMITS.client_time_window_ns // 1000
"""No correct server has accepted a timestamp further ahead of this clock, even if its own clock is fast.

The second window leaves room for the operations since, of which there is less than one per microsecond.
"""
_LATE_FOR_NS: Final = 60 * 1_000_000_000
"""Late times that nobody has met for so long are a matter of the past: attempts are fractions of a second apart."""
_DOUBLINGS_MAX: Final = 16
_STRETCHES_MAX: Final = 3
"""Doublings of a repair's pause while it waits for clocks: up to 1.5 s, which bounds the time wasted."""
_EXPLANATIONS_MAX: Final = 256
"""Explanations looked at: all that there are with up to eight faulty servers."""
_EXPLANATIONS_TRIED: Final = 4
"""The most plausible ones are tried in turn while nothing new is learnt."""
_ROUNDS_WEIGHED: Final = 4
"""The last rounds by which it is judged which servers a client can best do without."""
_UNEXPLAINED_MAX: Final = 3
"""Silences in a row that outweigh all disputes.  Fewer may be a lost message or a busy machine."""
_PARDONED_FOR: Final = 16
"""Operations after which a server may be pardoned for the second time; twice as many for the third, and so on."""


class Preference(NamedTuple):
    """The servers in the orders that hold for some objects, until suspicion or reachability changes."""

    to_ask: tuple[int, ...]
    """The preferred ones first, but those under much suspicion late, and those proven malevolent last."""
    to_show: tuple[int, ...]
    """From the least to the most suspected, and then those first that can be reached: the histories of others age.

    Those proven malevolent are the most suspected.
    """
    view: int
    """The bitmap of the first quorum of the order to show, without those that are left out; 0 if there is none."""


def _no_clock() -> int:
    return 0


class Trust:
    """What is held against each server, and the orders of preference that follow from it."""

    def __init__(self, quorums: QuorumSystem, wall_ns: Callable[[], int] = _no_clock) -> None:
        self._quorums, self._wall_ns = quorums, wall_ns
        self.evidence = Evidence(quorums)
        self._reporters: dict[int, int] = {}
        """Per server the bitmap of those that found MACs of its bad."""
        self._disputes: dict[int, int] = {}
        """The same as long as doubts may help: one of each such pair lies."""
        self._refusing = 0
        """The servers that took no request although nothing that they have shown or said was in its way."""
        self._late_ones = self._late_before = 0
        """Those that did not reply to the last one, and to any: faulty servers, or such as have something to fetch."""
        self._agreed: list[int] = []
        """Those that agreed in each of the last rounds that a correct server agreed in."""
        self._unexplained = 0
        """How often in a row servers were missed that no explanation can do without."""
        self._learnt = False
        """Whether something has been learnt since the explanations were worked out."""
        self._explanations: list[tuple[int, ...]] = [()]
        """Sets of servers that may be the faulty ones, the most plausible first."""
        self._futile = 0
        self._attempts: dict[tuple[int, ...], int] = {}
        """How those futile attempts are spread over the explanations."""
        self._doubted: tuple[int, ...] = ()
        """One of these sets; never so many that no quorum is left."""
        self.suspicion: dict[int, int] = {}
        self.met_late = False
        """Whether histories came up, since something last went wrong, that some correct clocks may find too late."""
        self._late = _Late(quorums.n - quorums.q)
        self._future: dict[int, int] = {}
        """By server the last time of its that no correct clock allows."""
        self.returned = 0
        """The servers that were connected anew since they were last pardoned."""
        self._pardons: dict[int, tuple[int, int]] = {}
        """By server how often it was pardoned, and at which operation that may be so again."""
        self._reachable: frozenset[int] = frozenset()
        self._preferences: dict[int, Preference] = {}
        self._period = quorums.n * lcm(*[max(1, len(self._around(first)[1])) for first in range(quorums.n)])
        """Objects whose ids are equal modulo this have the same order."""

    # ---- preference

    def reached(self, servers: Collection[int]) -> None:
        """These servers can be reached now, and no others."""
        self._reachable = frozenset(servers)
        self._preferences.clear()

    def preference(self, obj: int) -> Preference:
        """The orders of preference for an object."""
        found = self._preferences.get(obj % self._period)
        if found is None:
            found = self._preferences[obj % self._period] = self._preference(obj)
        return found

    def _preference(self, obj: int) -> Preference:
        order = self._order_of(obj)
        to_ask = self._quorum_first(sorted(order, key=self._rank_to_ask))
        to_show = sorted(order, key=self._rank_to_show)
        shown = [s for s in to_show if not self.left_out(s)]
        return Preference(tuple(to_ask), tuple(to_show), next(self._quorums.views_within(shown, 1), 0))

    def _rank_to_ask(self, server: int) -> tuple[bool, bool, int]:
        """Only orders of magnitude of suspicion count: the reporter of a bad MAC is suspected along with its issuer."""
        return self.evidence.is_proven(server), self.left_out(server), self.suspicion.get(server, 0).bit_length() // 2

    def _rank_to_show(self, server: int) -> tuple[bool, int, bool]:
        return self.evidence.is_proven(server), self.suspicion.get(server, 0), server not in self._reachable

    def _order_of(self, obj: int) -> list[int]:
        """An object's preferred quorum, then a spread of the rest, those of its groups first."""
        preferred, rest = self._around(obj % self._quorums.n)
        turn = obj // self._quorums.n % len(rest) if rest else 0
        return [*preferred, *self._quorums.to_ask(mask_of(preferred), rest[turn:] + rest[:turn], len(rest))]

    def _around(self, turn: int) -> tuple[list[int], list[int]]:
        return self._split(self._quorums.rotated(turn))

    def _split(self, order: Sequence[int]) -> tuple[list[int], list[int]]:
        """The first servers that make a quorum, and the others."""
        preferred = self._quorums.to_ask(0, order, self._quorums.q)
        return list(preferred), [s for s in order if s not in preferred]

    def _quorum_first(self, order: Sequence[int]) -> list[int]:
        preferred, rest = self._split(order)
        return preferred + rest

    # ---- suspicion

    def suspect(self, server: int) -> None:
        """Count one more reason to do without a server where there is a choice."""
        self.suspicion[server] = self.suspicion.get(server, 0) + 1
        self._preferences.clear()

    def accuse(self, issuer: int, reporter: int) -> None:
        """A server found a MAC of another's bad; nobody can tell which of the two lies."""
        before = self._reporters.get(issuer, 0)
        self._reporters[issuer] = before | 1 << reporter
        exceeds = self._quorums.exceeds_malevolent
        if exceeds(self._reporters[issuer]) and not exceeds(before):
            self.returned &= ~(1 << issuer)  # an earlier reconnection earns no pardon for this
        disputed = self._disputes.get(issuer, 0)
        if not disputed >> reporter & 1:
            self._disputes[issuer] = disputed | 1 << reporter
            self._learnt = True
        self.complained(issuer, reporter)
        self.suspect(issuer)

    def contradicted(self, servers: int) -> None:
        """More servers than can lie gave another answer than each of these, for the same candidate or version."""
        for server in servers_of(servers):
            self._note(server, Ground.WRONG_ANSWER)

    def complained(self, issuer: int, reporter: int) -> None:
        """Record a complaint about a MAC as evidence; unlike :meth:`accuse`, this raises no suspicion."""
        proven = self.evidence.is_proven(issuer), self.evidence.is_proven(reporter)
        self.evidence.disagree(issuer, reporter, self._wall_ns())
        if proven != (self.evidence.is_proven(issuer), self.evidence.is_proven(reporter)):
            self._preferences.clear()

    @property
    def disputed(self) -> bool:
        """Whether some servers disagree about MACs, so that it matters who refuses for other reasons."""
        return bool(self._disputes)

    def refused(self, servers: int, late: int) -> None:
        """These took no request although they had no complaint and had shown nothing later; others said nothing."""
        if servers & ~self._refusing or late & ~self._late_before:
            self._learnt = True
        self._refusing |= servers
        self._late_ones = late
        self._late_before |= late

    def agreed(self, servers: int) -> None:
        """These have agreed to a request.  Beside rivals that says more than refusals do."""
        if self._quorums.exceeds_malevolent(servers):
            self._agreed = [*self._agreed[1 - _ROUNDS_WEIGHED :], servers]
            self._learnt = True

    def met_rival(self) -> None:
        """Another client is at work: it may be the cause of the last refusals, and of the explanation's failures."""
        self._refusing = self._late_ones = self._late_before = self._futile = 0
        self._learnt = True

    def withheld(self, servers: int) -> None:
        """These were asked for MACs, and showed histories without: that is a refusal too."""
        self._learnt |= servers & ~self._refusing != 0
        self._refusing |= servers

    def missed(self, servers: int) -> None:
        """These were silent although they had nothing to fetch.  If that fits no explanation, the doubts are outdated.

        Servers that once lied may be honest now, and needed because others are down.
        """
        is_explained = not servers or next(self._trusted_without(servers), 0) != 0
        self._unexplained = 0 if is_explained else self._unexplained + 1
        if self._unexplained >= _UNEXPLAINED_MAX:
            self._drop_doubts()
            self._explain_anew()

    def denied(self, server: int) -> None:
        """A server says that it has accepted what its histories do not show."""
        self._note(server, Ground.DENIED)

    def malformed(self, server: int, why: str) -> None:
        """A server sent what no correct one sends."""
        self._note(server, Ground.MALFORMED, why)

    def silent(self, server: int) -> None:
        """A server is late once more without having said anything in between; lateness has its own order."""
        self.evidence.note(server, Ground.SILENT, self._wall_ns())

    def _note(self, server: int, ground: Ground, detail: str = "") -> None:
        self.evidence.note(server, ground, self._wall_ns(), detail)
        self.suspect(server)

    def is_server(self, server: int) -> bool:
        """Whether there is such a server."""
        return 0 <= server < self._quorums.n

    def left_out(self, server: int) -> bool:
        """Whether a server's histories are not to be shown.

        One whose MACs more servers found bad than can lie is malevolent (paper section 3.5); some are doubted for now.
        """
        return server in self._doubted or self._quorums.exceeds_malevolent(self._reporters.get(server, 0))

    def reconsider(self, in_vain: bool = True) -> None:
        """An attempt failed, perhaps because of a liar: choose anew which servers to leave out.

        Not ``in_vain``: it went wrong because of other clients, which says nothing for or against an explanation.

        With liars alone left out all correct servers accept, so that this is an explanation as long as nobody else
        contends.  With any other one that fails something new is learnt of a liar: that a server finds its MACs bad or
        it another's, or that it refuses in any case.  There are few such things (docs/internals/protocol.md).
        """
        if self._learnt:
            self._learnt = False
            self._go_by(self._explain())
        if self._futile and self._futile % (_PATIENCE * self._tried()) == 0:
            self._drop_doubts()
        if not self._futile:
            self._attempts.clear()
        self._doubted = self._next_explanation()
        self._attempts[self._doubted] = self._attempts.get(self._doubted, 0) + in_vain
        self._futile += in_vain
        self._preferences.clear()
        self._late.failed(_PATIENCE, self.met_late, self._wall_ns())
        self.met_late = False

    def _next_explanation(self) -> tuple[int, ...]:
        """The most plausible one that has not had its attempts.  Places would not do: liars can change the order."""
        return min(self._explanations, key=lambda servers: self._attempts.get(servers, 0) // _PATIENCE)

    def _tried(self) -> int:
        return min(_EXPLANATIONS_TRIED, len(self._explanations))

    def _go_by(self, explanations: list[tuple[int, ...]]) -> None:
        """News that changes no explanation gives them no more time: a liar can repeat it for ever.

        All of them are compared, since liars have a say in which are the most plausible.
        """
        if set(explanations) != set(self._explanations):
            self._futile = 0
        self._explanations = explanations

    def _drop_doubts(self) -> None:
        """No explanation has helped, so start afresh; a malevolent server is soon accused again.

        Doubts may leave no reachable quorum, as when servers that once lied are honest now and others are down.
        """
        self._reporters.clear()
        self._disputes.clear()
        self._late_before = self._unexplained = 0
        self._refusing, self._futile, self._explanations = 0, 0, [()]

    def _presumed_refusing(self) -> list[int]:
        """Sets of servers that an explanation should not count on to accept, the most cautious guess first."""
        return [self._refusing | self._late_before, self._refusing | self._late_ones, self._refusing, 0]

    def _trusted_without(self, servers: int) -> Iterator[int]:
        """The sets that may be the correct servers, if none of these is."""
        disputes = sorted(self._disputes.items(), key=lambda d: d[1].bit_count(), reverse=True)
        everyone = (1 << self._quorums.n) - 1
        return _undisputed(disputes, everyone & ~servers & ~self._convicted(), self._quorums)

    def _convicted(self) -> int:
        """The servers that are left out under any explanation."""
        return mask_of([s for s, reporters in self._reporters.items() if self._quorums.exceeds_malevolent(reporters)])

    def _explain(self) -> list[tuple[int, ...]]:
        if not self._disputes:
            return [()]
        everyone = (1 << self._quorums.n) - 1
        for refusing in self._presumed_refusing():
            trusted = islice(self._trusted_without(refusing), _EXPLANATIONS_MAX)
            found = sorted({tuple(servers_of(everyone & ~each)) for each in trusted}, key=self._plausibility)
            if found:
                self._refusing &= refusing  # not all of them lie when there is no such set: somebody else was there
                self._late_before &= refusing
                return found
        self._disputes.clear()  # more servers are faulty than may be, or keys have changed
        return [()]

    def stretch(self) -> int:
        """The factor by which to lengthen the pause after a repair that was refused for late times."""
        return self._late.stretch()

    # ---- times

    def without_late(self, histories: dict[int, ReplicaHistory], least: bool = True) -> dict[int, ReplicaHistory]:
        """The histories of some servers without those that are latest, when correct clocks may differ about them.

        A liar can go on making later ones, so that whoever has accepted what builds on them is always ahead of slower
        clocks: a quorum that does without is shown first.  With ``least`` no fewer than a quorum are left.
        """
        clock = self._wall_ns() // 1000
        late = [server for server, history in histories.items() if history.latest.lt.time > clock + _LATE_US]
        if not late:
            return histories
        self.met_late = True
        sharers: dict[LogicalTimestamp, int] = {}
        for server in late:
            latest = histories[server].latest.lt
            self._note_future(server, latest.time, clock)
            sharers[latest] = sharers.get(latest, 0) | 1 << server
        # what more servers show than can lie, a correct one has accepted: it will not do to leave them out
        late = [s for s in late if not self._quorums.exceeds_malevolent(sharers[histories[s].latest.lt])]
        late.sort(key=lambda server: histories[server].latest.lt.time, reverse=True)
        kept = mask_of(list(histories))
        for server in late[: self._late.dropped]:
            if not least or _can_spare(self._quorums, kept, server):
                kept &= ~(1 << server)
        return {server: history for server, history in histories.items() if kept >> server & 1}

    def _note_future(self, server: int, time: int, clock: int) -> None:
        if time > clock + _FUTURE_US and self._future.get(server) != time:
            self._future[server] = time
            self.evidence.note(server, Ground.FUTURE, self._wall_ns())

    # ---- pardon

    def pardon(self, operations: int) -> list[int]:
        """Forget what was reported against MACs of servers that are left out and were connected anew; those servers.

        Another process may run there.  A liar can connect as often as it likes, so that twice as many operations must
        have begun before each further time: what showing it costs, a few requests refused, is nothing in the long run.
        """
        pardoned = []
        for server in servers_of(self.returned):
            times, due = self._pardons.get(server, (0, 0))
            if operations >= due and self._quorums.exceeds_malevolent(self._reporters.get(server, 0)):
                self._pardons[server] = times + 1, _next_pardon(operations, times)
                self.returned &= ~(1 << server)
                self._forget(server)
                pardoned.append(server)
        return pardoned

    def renewed(self, server: int) -> None:
        """A server has other keys: what is held against it, and what it said, is about the old ones."""
        self.evidence.forget(server)
        for known in (self.suspicion, self._future, self._pardons):
            known.pop(server, None)
        self.returned &= ~(1 << server)
        self._forget(server)

    def relived(self, server: int) -> None:
        """A server has lost what it knew: what it said of others' MACs was said by somebody who is no more."""
        self.evidence.retract(server)
        for known in (self._reporters, self._disputes):
            for issuer in list(known):
                known[issuer] &= ~(1 << server)
                if not known[issuer]:
                    del known[issuer]
        self._explain_anew()

    def reconciled(self, server: int) -> None:
        """A server and others did not know each other's keys for a while: that they disagreed about MACs is no lie."""
        self.evidence.reconcile(server)
        self._forget(server)

    def _forget(self, server: int) -> None:
        """What it and others said of each other's MACs."""
        self._reporters.pop(server, None)
        for issuer in self._reporters:
            self._reporters[issuer] &= ~(1 << server)
        self._disputes.pop(server, None)
        for issuer in list(self._disputes):
            self._disputes[issuer] &= ~(1 << server)
            if not self._disputes[issuer]:
                del self._disputes[issuer]
        self._refusing &= ~(1 << server)
        self._explain_anew()

    def _explain_anew(self) -> None:
        self._learnt, self._futile, self._explanations, self._doubted = True, 0, [()], ()
        self._preferences.clear()

    def _plausibility(self, servers: tuple[int, ...]) -> tuple[int, int, tuple[int, ...]]:
        """Few servers that have seldom agreed lately, and rather those that issued than those that complained."""
        accusations = sum(self._reporters.get(server, 0).bit_count() for server in servers)
        return len(servers) + self._agreements_of(mask_of(servers)), -accusations, servers

    def _agreements_of(self, servers: int) -> int:
        return sum([(servers & agreed).bit_count() for agreed in self._agreed])


class _Late:
    """How many servers to do without because their times are the latest: first as many as possible, then fewer.

    With just the liars' later times dropped, all that a quorum of correct servers waits for is that its slowest clock
    reaches what the fastest has accepted.  Liars can have that accepted which lies between their times whenever fewer
    are dropped; so each cycle has twice as many attempts as the last, with longer pauses between them: in the end
    it takes longer than clocks differ.
    """

    def __init__(self, most: int) -> None:
        self._most: Final = most
        self.dropped = most
        self._cycles = self._tries = self._last_ns = 0

    def failed(self, patience: int, met: bool, wall_ns: int) -> None:
        """One more attempt was in vain; ``met``: late times may be why."""
        if self._has_expired(wall_ns):
            self._cycles = self._tries = 0
            self.dropped = self._most
        if not met:  # other operations, on other objects, know of none
            return
        self._last_ns = wall_ns
        self._tries += 1
        if self._tries >= self._tries_allowed(patience):
            self._tries = 0
            self._drop_fewer()

    def _has_expired(self, wall_ns: int) -> bool:
        """Only time resets the count; failures on other objects must not, or no cycle would ever get longer."""
        return wall_ns - self._last_ns > _LATE_FOR_NS

    def _tries_allowed(self, patience: int) -> int:
        return patience << min(self._cycles, _DOUBLINGS_MAX)

    def _drop_fewer(self) -> None:
        """Show one more late history, which may be a correct server's; after the last, begin the next cycle."""
        self.dropped -= 1
        if self.dropped < 0:
            self.dropped = self._most
            self._cycles += 1

    def stretch(self) -> int:
        """The factor by which pauses are longer in this cycle."""
        return 1 << min(self._cycles, _STRETCHES_MAX)


def _next_pardon(operations: int, pardons: int) -> int:
    """The count of operations at which a server may be pardoned again; the interval doubles with each pardon."""
    return operations + (_PARDONED_FOR << min(pardons, _DOUBLINGS_MAX))


def _can_spare(quorums: QuorumSystem, servers: int, server: int) -> bool:
    """Whether some servers still make a quorum without one of them."""
    return quorums.contains_quorum(servers & ~(1 << server))


def _undisputed(disputes: Sequence[tuple[int, int]], trusted: int, quorums: QuorumSystem) -> Iterator[int]:
    """The parts of some servers that hold a quorum and have no dispute among them, as the correct servers do.

    ``disputes`` are issuers with those that found their MACs bad: do without the issuer, or without all of these.
    """
    if not quorums.contains_quorum(trusted):
        return
    for place, (issuer, reporters) in enumerate(disputes):
        if trusted >> issuer & 1 and reporters & trusted:
            for side in _sides(issuer, reporters):
                yield from _undisputed(disputes[place + 1 :], trusted & ~side, quorums)
            return
    yield trusted


def _sides(issuer: int, reporters: int) -> list[int]:
    """Who may be lying in a dispute."""
    return [1 << issuer, reporters]
