"""Rounds of a client that a test feeds with replies by hand."""

from random import Random

from qunfs.protocol.client.phase import Phase
from qunfs.protocol.client.repair_plan import Identity
from qunfs.protocol.client.state_machine import BUFFERS, Client
from qunfs.protocol.client.update_round import UpdateRound
from qunfs.protocol.model.history import ZERO
from qunfs.protocol.model.quorum import threshold
from tests.simulation.scripted import A
from tests.support.ledgers import SIMULATED
from tests.support.records import history_of, method_at

Q = threshold(1)
RECORD = method_at(1, A)
TAKEN = history_of(ZERO, RECORD)
RIVAL = history_of(ZERO, method_at(1, A, client=2, digest=b"e"))


def new_client(buffers: int = BUFFERS) -> Client:
    return Client(Identity(1, b"s" * 16), Q, SIMULATED, Random(7).random, buffers=buffers)


class Round(UpdateRound):
    def message(self, _server: int) -> bytes:
        return b""


class AnyQuorum(Phase):
    def message(self, _server):
        return b""

    def note(self, _alike, _servers):
        pass

    def take_untrusted(self, server, _payload, _servers):
        self.replied |= 1 << server
        self.replies += 1

    def judge(self, _final):
        return self.replies >= 5 or None
