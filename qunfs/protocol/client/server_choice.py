"""Rank servers by suspicion: which to contact first, whose histories to use, and which to exclude.

A request carries histories from a quorum, each with MACs by which the other servers verify it.  The client cannot check
those MACs.  If a server reports one as bad (a *dispute*), it refuses the request, and nobody can tell whether the
issuer or the reporter lies (paper section 3.5).  Excluding both would let a few liars frame correct servers until no
quorum is left.  Excluding neither would let one liar block an object for ever.  So there are several degrees of
distrust:

    a server is         when                                               effect
    suspected           it is in a dispute, or has misbehaved otherwise    it comes later in the orders
    presumed faulty     it is in the explanation that is being tested      its histories are excluded
    convicted           b+1 servers have found its MACs bad                its histories are excluded
    proven to lie       the evidence allows no other cause                 it comes last in the orders

Every server is still contacted if there is no quorum without it.  None of this affects safety, since replicas check
each request for themselves.

An *explanation* is a set of servers whose faults would account for all that the client has seen.  It has one side of
each dispute, the convicted servers and, if possible, those that have refused or stayed silent, and it leaves a quorum.
The truly faulty servers are one explanation, and without their histories every step succeeds.  A wrong explanation
either works too, or brings a new dispute or refusal that rules it out.  So :meth:`ServerSuspicion.reconsider` tests
them one after the other, the most plausible first, and gives each a few attempts.

Liars can influence that search, and the rest of the rules keep it moving:

* They can change how explanations rank.  So attempts are counted for each explanation and not for each rank, and a mere
  reordering resets no count.
* Other clients make correct servers refuse as well.  So contention erases the refusals, and a failure that it caused
  does not count against an explanation.
* A former liar may be correct now, and be needed because another server is down.  So when no explanation helps, the
  client forgets all disputes.  A server that still lies is soon accused again.
* A convicted server that reconnects may be an honest replacement, and is *pardoned*.  A liar can reconnect too, so the
  interval between its pardons doubles.

Histories are also left out if their timestamps are too far ahead (:mod:`.late_timestamps`).  That raises no suspicion,
since correct clocks differ.  Servers that are merely slow are handled by :mod:`.quorum_rpc`.
"""

from collections.abc import Callable, Collection, Iterator, Sequence
from itertools import islice
from math import lcm
from typing import Final, NamedTuple

from qunfs.protocol.client.late_timestamps import LateTimestampPolicy
from qunfs.protocol.model.evidence import Evidence, SuspicionReason
from qunfs.protocol.model.history import LogicalTimestamp, ReplicaHistory
from qunfs.protocol.model.limits import DEFAULT_LIMITS
from qunfs.protocol.model.quorum import QuorumSystem, mask_of, servers_of

_ATTEMPTS_PER_EXPLANATION: Final = 6
"""Attempts made with one guess at the faulty servers (an *explanation*) before the next guess is tried.

That is enough for a barrier, a copy and an update, each with one failure.
"""
_LATE_US: Final = DEFAULT_LIMITS.time_ahead_max - DEFAULT_LIMITS.client_time_window_ns // 1000
"""Lead over this clock beyond which a timestamp is *late*: a correct server with a slow clock may refuse it."""
_FUTURE_US: Final = DEFAULT_LIMITS.time_ahead_max + 2 * DEFAULT_LIMITS.client_time_window_ns // 1000
"""Lead over this clock beyond which no correct server has accepted a timestamp, even with a fast clock.

The second allowance for clock skew covers the operations since then, which advance logical time by less than one per
microsecond.
"""
_DOUBLINGS_MAX: Final = 16
_EXPLANATIONS_MAX: Final = 256
"""Maximum number of guesses at the set of faulty servers.  It covers all of them for up to eight faulty servers."""
_EXPLANATIONS_TRIED: Final = 4
"""Number of the most plausible guesses at the faulty servers that are tried in turn while nothing new is seen."""
_ROUNDS_WEIGHED: Final = 4
"""Number of recent rounds whose acceptances are used to rank the guesses at which servers are faulty."""
_UNEXPLAINED_MAX: Final = 3
"""Consecutive silences that fit no guess at the faulty servers, after which all bad-MAC reports are dropped.

Fewer may be packet loss or load.
"""
_PARDONED_FOR: Final = 16
"""Operations that must pass before the bad-MAC reports against a reconnected server are cleared a second time.

The interval doubles with each further such *pardon*.
"""


class Preference(NamedTuple):
    """The order in which to use the servers for an object.  It is valid until suspicion or reachability changes."""

    to_ask: tuple[int, ...]
    """The order for sending requests: preferred quorum first, suspected servers late, proven malevolent ones last."""
    to_show: tuple[int, ...]
    """The order for choosing histories: from the least to the most suspected, and proven malevolent servers last.

    Among equals, reachable servers come first, because the others' histories go stale.
    """
    view: int
    """Bitmap of the first quorum in ``to_show`` that has no excluded server, or 0 if there is none."""


def _no_clock() -> int:
    return 0


class ServerSuspicion:
    """The evidence and suspicion against each server, and the server orders that follow from them."""

    def __init__(self, quorums: QuorumSystem, wall_ns: Callable[[], int] = _no_clock) -> None:
        self._quorums = quorums
        self._wall_ns = wall_ns
        self.evidence = Evidence(quorums)
        self._reporters: dict[int, int] = {}
        """Map from server to the bitmap of the servers that reported its MACs as bad."""
        self._disputes: dict[int, int] = {}
        """Like ``_reporters``, but cleared if no tolerated set of faults explains it.  One of each pair is lying."""
        self._refusing = 0
        """Bitmap of the servers that refused a request without a reason that their replies or histories support."""
        self._silent_last = 0
        """Bitmap of the servers that did not reply to the last request.  They are faulty, or fetching a version."""
        self._silent_ever = 0
        """Bitmap of the servers that did not reply to at least one recent request."""
        self._agreed: list[int] = []
        """Bitmaps of the agreeing servers in the recent rounds in which at least one correct server agreed."""
        self._unexplained = 0
        """Number of consecutive silences of servers that every guess at the faulty ones takes to be correct."""
        self._has_new_facts = False
        """True if there are new observations since the guesses at the faulty servers were computed."""
        self._explanations: list[tuple[int, ...]] = [()]
        """Guesses at the set of faulty servers (*explanations*), the most plausible first."""
        self._failures = 0
        """Number of failed attempts since the set of guesses last changed."""
        self._attempts: dict[tuple[int, ...], int] = {}
        """Map from each guess at the faulty servers to its share of the failed attempts that ``_failures`` counts."""
        self._presumed_faulty: tuple[int, ...] = ()
        """The servers that are currently presumed faulty, and excluded to test that guess.  A quorum always remains."""
        self.suspicion: dict[int, int] = {}
        """Map from server to the number of times that it has come under suspicion."""
        self.met_late = False
        """True if, since the last failed attempt, a history had a timestamp too far ahead for some correct clocks."""
        self._late = LateTimestampPolicy(quorums.n - quorums.q)
        self._future: dict[int, int] = {}
        """Map from server to its latest timestamp that was too far ahead for any correct clock."""
        self.returned = 0
        """Bitmap of the servers that have reconnected since the bad-MAC reports against them were last cleared."""
        self._pardons: dict[int, tuple[int, int]] = {}
        """Map from server to how often reports against it were cleared, and the operation count for the next time."""
        self._reachable: frozenset[int] = frozenset()
        self.far: frozenset[int] = frozenset()
        """The servers that are consistently slower than the others."""
        self._preferences: dict[int, Preference] = {}
        self._period = quorums.n * lcm(*[max(1, len(self._preferred_and_rest(first)[1])) for first in range(quorums.n)])
        """Period of the server orders: objects whose ids are equal modulo this have the same order."""

    # ---- preference

    def reached(self, servers: Collection[int]) -> None:
        """Set the servers that are currently reachable."""
        self._reachable = frozenset(servers)
        self._preferences.clear()

    def set_far(self, servers: frozenset[int]) -> None:
        """Set the servers that are consistently slow.  Suspicion outranks that, so a liar gains no rank by speed."""
        self.far = servers
        self._preferences.clear()

    def preference(self, obj: int) -> Preference:
        """Return the server orders for an object."""
        preference = self._preferences.get(obj % self._period)
        if preference is None:
            preference = self._preferences[obj % self._period] = self._preference(obj)
        return preference

    def _preference(self, obj: int) -> Preference:
        order = sorted(self._order_of(obj), key=lambda server: server in self.far)
        to_ask = self._quorum_first(sorted(order, key=self._rank_to_ask))
        to_show = sorted(order, key=self._rank_to_show)
        shown = [s for s in to_show if not self.left_out(s)]
        return Preference(tuple(to_ask), tuple(to_show), next(self._quorums.views_within(shown, 1), 0))

    def _rank_to_ask(self, server: int) -> tuple[bool, bool, int]:
        """Return a server's sort key for sending requests.

        Only the order of magnitude of suspicion counts, because a bad MAC makes both its reporter and its issuer
        suspect.
        """
        return self.evidence.is_proven(server), self.left_out(server), self.suspicion.get(server, 0).bit_length() // 2

    def _rank_to_show(self, server: int) -> tuple[bool, int, bool]:
        return self.evidence.is_proven(server), self.suspicion.get(server, 0), server not in self._reachable

    def _order_of(self, obj: int) -> list[int]:
        """Return an object's preferred quorum, then the other servers, rotated by object id to spread the load.

        With a recursive quorum system, the other servers of the preferred groups come first.
        """
        preferred, rest = self._preferred_and_rest(obj % self._quorums.n)
        turn = obj // self._quorums.n % len(rest) if rest else 0
        return [*preferred, *self._quorums.to_ask(mask_of(preferred), rest[turn:] + rest[:turn], len(rest))]

    def _preferred_and_rest(self, turn: int) -> tuple[list[int], list[int]]:
        """Return preferred quorum number ``turn``, and the remaining servers."""
        return self._split(self._quorums.rotated(turn))

    def _split(self, order: Sequence[int]) -> tuple[list[int], list[int]]:
        """Split an order into its first quorum and the remaining servers."""
        preferred = self._quorums.to_ask(0, order, self._quorums.q)
        return list(preferred), [s for s in order if s not in preferred]

    def _quorum_first(self, order: Sequence[int]) -> list[int]:
        preferred, rest = self._split(order)
        return preferred + rest

    # ---- suspicion

    def suspect(self, server: int) -> None:
        """Raise a server's suspicion count, so that it is avoided where there is a choice."""
        self.suspicion[server] = self.suspicion.get(server, 0) + 1
        self._preferences.clear()

    def accuse(self, issuer: int, reporter: int) -> None:
        """Record that ``reporter`` found a MAC of ``issuer`` bad, and suspect the issuer.  Either may be lying."""
        before = self._reporters.get(issuer, 0)
        self._reporters[issuer] = before | 1 << reporter
        exceeds = self._quorums.exceeds_malevolent
        if exceeds(self._reporters[issuer]) and not exceeds(before):
            self.returned &= ~(1 << issuer)  # Only a later reconnection clears these reports.
        disputed = self._disputes.get(issuer, 0)
        if not disputed >> reporter & 1:
            self._disputes[issuer] = disputed | 1 << reporter
            self._has_new_facts = True
        self.complained(issuer, reporter)
        self.suspect(issuer)

    def contradicted(self, servers: int, detail: str = "") -> None:
        """Record that ``servers`` gave a different answer than b+1 others did for the same candidate or version."""
        for server in servers_of(servers):
            self._note(server, SuspicionReason.WRONG_ANSWER, detail)

    def complained(self, issuer: int, reporter: int) -> None:
        """Record a complaint about a MAC as evidence; unlike :meth:`accuse`, this raises no suspicion."""
        proven = self.evidence.is_proven(issuer), self.evidence.is_proven(reporter)
        self.evidence.disagree(issuer, reporter, self._wall_ns())
        if proven != (self.evidence.is_proven(issuer), self.evidence.is_proven(reporter)):
            self._preferences.clear()

    @property
    def disputed(self) -> bool:
        """True while servers dispute each other's MACs.  Only then are refusals for other reasons tracked."""
        return bool(self._disputes)

    def refused(self, servers: int, silent: int) -> None:
        """Record that ``servers`` refused a request without a valid reason, and that ``silent`` did not reply.

        A complaint about a MAC or a later record in the server's history would be a valid reason.
        """
        if servers & ~self._refusing or silent & ~self._silent_ever:
            self._has_new_facts = True
        self._refusing |= servers
        self._silent_last = silent
        self._silent_ever |= silent

    def agreed(self, servers: int) -> None:
        """Record that ``servers`` agreed to a request.  Under contention this is a better signal than refusals are."""
        if self._quorums.exceeds_malevolent(servers):
            self._agreed = [*self._agreed[1 - _ROUNDS_WEIGHED :], servers]
            self._has_new_facts = True

    def met_rival(self) -> None:
        """Forget the recent refusals and failed attempts, because contention with another client may explain them."""
        self._refusing = self._silent_last = self._silent_ever = self._failures = 0
        self._has_new_facts = True

    def withheld(self, servers: int) -> None:
        """Record as a refusal that ``servers`` sent histories without the MACs that were requested."""
        if servers & ~self._refusing:
            self._has_new_facts = True
        self._refusing |= servers

    def missed(self, servers: int) -> None:
        """Record that ``servers`` were silent although they had nothing to fetch.

        If this repeatedly fits no guess at the faulty servers, drop all bad-MAC reports as outdated.  Servers that once
        lied may be honest now, and may be needed because others are down.
        """
        is_explained = not servers or next(self._trusted_without(servers), 0) != 0
        self._unexplained = 0 if is_explained else self._unexplained + 1
        if self._unexplained >= _UNEXPLAINED_MAX:
            self._forget_disputes()
            self._reset_explanations()

    def denied(self, server: int) -> None:
        """Record that a server claimed to accept a record that its histories do not contain."""
        self._note(server, SuspicionReason.DENIED)

    def malformed(self, server: int, why: str) -> None:
        """Record that a server sent a message that no correct server sends."""
        self._note(server, SuspicionReason.MALFORMED, why)

    def silent(self, server: int) -> None:
        """Record that a server stayed silent through another deadline.

        This raises no suspicion, because ``QuorumRpc`` already contacts slow servers last.
        """
        self.evidence.note(server, SuspicionReason.SILENT, self._wall_ns())

    def _note(self, server: int, reason: SuspicionReason, detail: str = "") -> None:
        self.evidence.note(server, reason, self._wall_ns(), detail)
        self.suspect(server)

    def is_server(self, server: int) -> bool:
        """Return whether ``server`` is a valid server index."""
        return 0 <= server < self._quorums.n

    def left_out(self, server: int) -> bool:
        """Return whether a server's histories are excluded from requests.

        A server is excluded while it is presumed faulty to test a guess, or if more servers found its MACs bad than can
        lie, which proves it malevolent (Q/U paper section 3.5).
        """
        return server in self._presumed_faulty or self._quorums.exceeds_malevolent(self._reporters.get(server, 0))

    def reconsider(self, blames_guess: bool = True) -> None:
        """Choose again which servers to exclude, after an attempt that a lying server may have foiled.

        Each choice is a guess at the faulty servers.  Pass ``blames_guess=False`` if the failure, such as one caused
        by other clients, is no evidence against the current guess.
        """
        if self._has_new_facts:
            self._has_new_facts = False
            self._adopt(self._explain())
        # Start afresh once the most plausible guesses have all had their attempts.
        if self._failures and self._failures % (_ATTEMPTS_PER_EXPLANATION * self._guesses_to_try()) == 0:
            self._forget_disputes()
        if not self._failures:
            self._attempts.clear()
        self._presumed_faulty = self._next_explanation()
        if blames_guess:
            self._attempts[self._presumed_faulty] = self._attempts.get(self._presumed_faulty, 0) + 1
            self._failures += 1
        self._preferences.clear()
        self._late.failed(_ATTEMPTS_PER_EXPLANATION, self.met_late, self._wall_ns())
        self.met_late = False

    def _next_explanation(self) -> tuple[int, ...]:
        """Return the most plausible guess at the faulty servers that has not used up its attempts.

        Attempts are counted per guess and not per rank, because lying servers can change the ranking.
        """
        return min(self._explanations, key=lambda servers: self._attempts.get(servers, 0) // _ATTEMPTS_PER_EXPLANATION)

    def _guesses_to_try(self) -> int:
        """Return the number of guesses that get their attempts before all disputes are forgotten."""
        return min(_EXPLANATIONS_TRIED, len(self._explanations))

    def _adopt(self, explanations: list[tuple[int, ...]]) -> None:
        """Adopt new guesses at the faulty servers, and reset the failure count only if the set of guesses changed.

        Otherwise a lying server could reset the count forever.  The whole sets are compared, because lying servers can
        influence which guesses rank first.
        """
        if set(explanations) != set(self._explanations):
            self._failures = 0
        self._explanations = explanations

    def _forget_disputes(self) -> None:
        """Forget all bad-MAC reports and refusals, because excluding servers on their basis has not helped.

        Exclusions may leave no reachable quorum, for example when former liars are honest now and other servers are
        down.  A malevolent server is soon accused again.
        """
        self._reporters.clear()
        self._disputes.clear()
        self._silent_ever = self._unexplained = 0
        self._refusing = 0
        self._failures = 0
        self._explanations = [()]

    def _presumed_refusing(self) -> list[int]:
        """Return guesses at the servers that will not accept requests, as bitmaps, the most pessimistic first."""
        return [self._refusing | self._silent_ever, self._refusing | self._silent_last, self._refusing, 0]

    def _trusted_without(self, servers: int) -> Iterator[int]:
        """Yield the bitmaps that could be the set of correct servers, assuming that ``servers`` are all faulty."""
        disputes = sorted(self._disputes.items(), key=lambda d: d[1].bit_count(), reverse=True)
        everyone = (1 << self._quorums.n) - 1
        return _undisputed(disputes, everyone & ~servers & ~self._convicted(), self._quorums)

    def _convicted(self) -> int:
        """Return the bitmap of the servers whose MACs b+1 servers found bad, which proves them faulty."""
        return mask_of([s for s, reporters in self._reporters.items() if self._quorums.exceeds_malevolent(reporters)])

    def _explain(self) -> list[tuple[int, ...]]:
        """Return the sets of servers whose faults would account for all disputes, the most plausible first."""
        if not self._disputes:
            return [()]
        everyone = (1 << self._quorums.n) - 1
        for refusing in self._presumed_refusing():  # Account for as many refusals and silences as possible.
            trusted = islice(self._trusted_without(refusing), _EXPLANATIONS_MAX)
            explanations = sorted(
                {tuple(servers_of(everyone & ~correct)) for correct in trusted}, key=self._plausibility
            )
            if explanations:
                self._refusing &= refusing  # If faults cannot explain all refusals, another client caused some.
                self._silent_ever &= refusing
                return explanations
        self._disputes.clear()  # Either more servers are faulty than tolerated, or keys have changed.
        return [()]

    def stretch(self) -> int:
        """Return the backoff factor for a repair that was refused because its timestamps were too far ahead."""
        return self._late.stretch()

    # ---- times

    def without_late(self, histories: dict[int, ReplicaHistory], least: bool = True) -> dict[int, ReplicaHistory]:
        """Drop the histories with the latest timestamps, if those are too far ahead for some correct clocks.

        A lying server can keep producing later timestamps, so that any server that builds on them stays ahead of slower
        clocks.  So a quorum without those histories is tried first.  With ``least``, a history is dropped only if at
        least a quorum remains.  :mod:`.late_timestamps` decides how many are dropped.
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
        # Keep a timestamp that more servers show than can lie, since a correct server has accepted it.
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
            self.evidence.note(server, SuspicionReason.FUTURE, self._wall_ns())

    # ---- pardon

    def pardon(self, operations: int) -> list[int]:
        """Clear the bad-MAC reports against excluded servers that have reconnected, and return those servers.

        A reconnected server may be an honest replacement.  A lying server can reconnect at will, so the number of
        operations between its pardons doubles each time.  The cost of a pardon, a few refused requests, then vanishes
        in the long run.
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
        """Forget all evidence against a server and all its reports, because it has new keys."""
        self.evidence.forget(server)
        for known in (self.suspicion, self._future, self._pardons):
            known.pop(server, None)
        self.returned &= ~(1 << server)
        self._forget(server)

    def reincarnated(self, server: int) -> None:
        """Forget a server's reports of bad MACs, because it has lost its data and is a new incarnation."""
        self.evidence.retract(server)
        for known in (self._reporters, self._disputes):
            for issuer in list(known):
                known[issuer] &= ~(1 << server)
                if not known[issuer]:
                    del known[issuer]
        self._reset_explanations()

    def reconciled(self, server: int) -> None:
        """Forget the MAC disputes that involve a server, because they came from a temporary mismatch of keys."""
        self.evidence.reconcile(server)
        self._forget(server)

    def _forget(self, server: int) -> None:
        """Forget the bad-MAC reports by and about a server, and its refusals."""
        self._reporters.pop(server, None)
        for issuer in self._reporters:
            self._reporters[issuer] &= ~(1 << server)
        self._disputes.pop(server, None)
        for issuer in list(self._disputes):
            self._disputes[issuer] &= ~(1 << server)
            if not self._disputes[issuer]:
                del self._disputes[issuer]
        self._refusing &= ~(1 << server)
        self._reset_explanations()

    def _reset_explanations(self) -> None:
        self._has_new_facts = True
        self._failures = 0
        self._explanations = [()]
        self._presumed_faulty = ()
        self._preferences.clear()

    def _plausibility(self, servers: tuple[int, ...]) -> tuple[int, int, tuple[int, ...]]:
        """Return the sort key of a guess at the faulty servers, lowest for the most plausible.

        Small sets of servers that seldom agreed recently come first.  Ties favour blaming the issuers of bad MACs over
        their reporters.
        """
        accusations = sum(self._reporters.get(server, 0).bit_count() for server in servers)
        return len(servers) + self._agreements_of(mask_of(servers)), -accusations, servers

    def _agreements_of(self, servers: int) -> int:
        return sum([(servers & agreed).bit_count() for agreed in self._agreed])


def _next_pardon(operations: int, pardons: int) -> int:
    """Return the operation count at which reports against a server may be cleared again.  The interval doubles."""
    return operations + (_PARDONED_FOR << min(pardons, _DOUBLINGS_MAX))


def _can_spare(quorums: QuorumSystem, servers: int, server: int) -> bool:
    """Return whether ``servers`` still contain a quorum without ``server``."""
    return quorums.contains_quorum(servers & ~(1 << server))


def _undisputed(disputes: Sequence[tuple[int, int]], trusted: int, quorums: QuorumSystem) -> Iterator[int]:
    """Yield the subsets of ``trusted`` that contain a quorum and no dispute, as the set of correct servers does.

    ``disputes`` pairs each issuer with the bitmap of the servers that found its MACs bad.  Each subset omits either the
    issuer or all those reporters.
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
    """Return the two sides of a dispute as bitmaps.  One of them is lying."""
    return [1 << issuer, reporters]
