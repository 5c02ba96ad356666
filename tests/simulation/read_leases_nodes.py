"""Clients that answer under read leases, the servers that grant them, and liars that only pretend to."""

import math
from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from qunfs.protocol.client.read_leases import LeasedVersion
from qunfs.protocol.client.state_machine import Client, Completion
from qunfs.protocol.model.call import Call
from qunfs.protocol.model.messages import LeaseNotice, Type
from qunfs.protocol.model.read_leases import GRANT, PERMISSIONS
from tests.simulation.clients import ClientNode
from tests.simulation.delegations_clients import DelegationClient
from tests.simulation.network import Link
from tests.simulation.servers import Server
from tests.simulation.world import ROGUES

RATES: Final = (1 / 1.0999, 1 / 1.0999, 1.0, 1.1)
"""The rates of the clocks by which readers count terms.  The servers' rate is 1."""
HOARDER: Final = ROGUES + 2
"""This client takes leases and renews them, but acknowledges no recall."""


def usable(client: Client, clock: float) -> dict[int, LeasedVersion]:
    """Return what a client would answer from, without making it renew its terms."""
    leases = client.leases
    if leases is None:
        return {}
    renewed_at = leases._renewed_at
    leases._renewed_at = math.inf
    found = {obj: cached for obj in leases._cached if (cached := client.read_lease(obj, clock))}
    leases._renewed_at = renewed_at
    return found


class LeasingClient(ClientNode):
    """A client that tries its leases before it asks the replicas."""

    def __init__(self, *arguments, **options) -> None:
        super().__init__(*arguments, **options)
        self._lease_rate = self.chance.choice(RATES)
        self.loses_notices_until = math.inf if self.address.index == HOARDER else 0.0

    def lease_clock(self) -> float:
        return self._lease_rate * self.world.clock.now

    def ask_queries(self, calls: Sequence[Call]) -> int:
        answers = [self.client.leased_answer(call, self.lease_clock()) for call in calls]
        return super().ask_queries(calls) if None in answers else self._hit(answers)

    def _hit(self, answers: list) -> int:
        ticket = self.client._new_ticket()
        self._allowed[ticket] = 0
        self.client.completions.append(Completion(ticket, answers, None))
        return ticket

    def _receive(self, server: int, payload: bytes) -> None:
        if self.world.clock.now < self.loses_notices_until and payload[0] == Type.LEASE_REPLY:
            self.world.seen["lease notices ignored"] += 1
        else:
            super()._receive(server, payload)

    def _settle(self) -> None:
        super()._settle()
        self.world.check_leases()


class LedgerReader(LeasingClient):
    """A client that mostly reads single ledgers, and is sometimes idle for longer than a term."""

    def submit_random(self) -> None:
        dice = self.chance.random()
        if dice < 0.04:
            self.world.clock.after(0.5 + self.chance.random(), self._next)
        elif dice < 0.65:
            self.submit("fetch", (self.chance.choice(self.world.ledgers),))
        else:
            super().submit_random()

    def ask_queries(self, calls: Sequence[Call]) -> int:
        """Ask for a ledger's permissions beside some reads.  Only the check of the leases looks at that answer."""
        if calls[0].method == "ledger.fetch" and len(calls[0].objects) == 1 and self.chance.random() < 0.5:
            permissions = replace(calls[0], method=PERMISSIONS, large=False)
            if self.client.leased_answer(permissions, self.lease_clock()) is None:
                calls = [*calls, permissions]
        return super().ask_queries(calls)


class LeasingMount(DelegationClient, LeasingClient):
    """A mount with both delegations and read leases."""

    def _hit(self, answers: list) -> int:
        ticket = super()._hit(answers)
        self._sent.add(ticket)  # The oracles then judge it like an answer of the replicas.
        return ticket


class Granting(Server):
    """A mixin for correct servers.  Most are more generous than real ones, since a run lasts only seconds."""

    _has_booted = False

    def _boot(self) -> None:
        super()._boot()
        leases = self.replica.leases
        leases.quiet_s = self.chance.choice((0.0, 0.0, 0.0, 0.05))
        leases._share *= self.chance.choice((1, *[100] * self.world.quorums.n))
        if self._has_booted and self.replica._startup is None:  # Otherwise Replica.begin sees to it.
            leases.wait_out_unknown(self.world.clock.now)
        self._has_booted = True


class FalselyGranting(Server):
    """A mixin for liars.  They lease whatever a reader has cached, and delay no update for it."""

    def on_message(self, link: Link, payload: bytes) -> None:
        client = getattr(link.caller, "client", None)
        if client is not None and client.leases is not None and payload[0] in (Type.LEASE, Type.QUERY):
            self.world.network.send(link, self, self._false_notice(client).pack(client.rpc.next_number))
            self.world.seen["false lease notices"] += 1
        if payload[0] != Type.LEASE:
            super().on_message(link, payload)

    def _false_notice(self, client: Client) -> LeaseNotice:
        leases = client.leases
        granted = b"".join(GRANT.pack(obj, cached.version) for obj, cached in leases._cached.items())
        notice = LeaseNotice(leases._grantors[self.index].serial + 1, (), granted, leases._renewed_at)
        if self.chance.random() < 0.8:
            return notice
        lies = ({"recalled": tuple(leases._cached)}, {"term_from": 1e9}, {"serial": 1 << 20}, {"ends_term": True})
        return notice._replace(**self.chance.choice(lies))
