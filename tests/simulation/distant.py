"""A run of ``ledgers`` in which some servers and clients are far away, and which lasts until clients notice."""

from dataclasses import replace
from random import Random
from typing import Final

from tests.simulation.network import Address
from tests.simulation.world import World

SERVERS_AWAY_S: Final = (0.004, 0.02, 0.075)
CLIENT_AWAY_S: Final = (0.0, 0.0, 0.01, 0.04)
OPERATIONS: Final = 80


class DistantWorld(World):
    """Up to t+1 servers are far away, so a client may be unable to avoid them all."""

    def _make_weather(self) -> None:
        super()._make_weather()
        chance = Random(f"{self.seed} distances")
        network = self.network
        network.weather = replace(network.weather, delay_s=0.0005, straggling=0, bytes_per_s=0.0)
        for index in chance.sample(range(self.quorums.n), chance.randint(1, self.quorums.t + 1)):
            network.distances_s[Address("server", index)] = chance.choice(SERVERS_AWAY_S)
        network.distances_s[Address("client", 2)] = chance.choice(CLIENT_AWAY_S)
        self.rates = {fault: rate / 4 for fault, rate in self.rates.items()}

    def _make_clients(self) -> None:
        super()._make_clients()
        self._operations_wanted = OPERATIONS

    def more_work(self) -> bool:
        avoided = {Address("server", index) for node in self.clients for index in node.client.rpc.distances.far}
        self.seen["runs that avoid a far server"] |= not avoided.isdisjoint(self.network.distances_s)
        return super().more_work()
