"""A block dispatcher whose connections are ordered and share a link with a byte rate, in simulated time."""

import heapq
from collections import Counter, defaultdict, deque

from qunfs.net.blocks import messages
from qunfs.net.blocks.messages import QUESTION
from tests.support.block_dispatch import SimulatedDispatch

MBIT = 125_000
UP, DOWN = range(2)
_PACKET = 8192
_HEADER = 100
_WINDOW = 8


class LinkedDispatch(SimulatedDispatch):
    """Each connection has a fixed window of packets, which queue at the client's link and then at the server's."""

    limit_s = 600

    def __init__(self, mbit=1000, round_trips_s=(0.001,) * 6):
        super().__init__()
        self.rate = mbit * MBIT
        self.round_trips_s = round_trips_s
        self.server_rates = {}
        self.work_s = Counter()
        self.packets = defaultdict(deque)
        self.in_flight = Counter()
        self.carried = Counter()
        self.bytes = 0
        self.rest(6)

    def rest(self, seconds):
        end = self.now + seconds
        self._at(end, lambda: None)
        while self.now < end:
            self.step()

    def step(self):
        for server in list(self.client.sending):
            while not self.packets[server, UP] and (request := self.client.next_request(server)):
                self._send(server, UP, b"".join(request))
        if self.events and self.events[0][0] <= self.client.next_tick():
            self.now, _, action, arguments = heapq.heappop(self.events)
            action(*arguments)
            return
        self.now = max(self.now, self.client.next_tick())
        for server in self.servers:
            self.client.carried(server, self.carried[server])
        self.client.tick(self.now)

    def _at(self, time, action, *arguments):
        heapq.heappush(self.events, (time, next(self.numbers), action, arguments))

    def _occupy(self, what, start, seconds):
        self.busy_until[what] = max(start, self.busy_until[what]) + seconds
        return self.busy_until[what]

    def _send(self, server, way, frame):
        self.bytes += len(frame) + _HEADER
        whole, rest = divmod(len(frame) + _HEADER, _PACKET)
        self.packets[server, way] += [*[(_PACKET, None)] * whole, (rest, frame)]
        self._transmit(server, way)

    def _transmit(self, server, way):
        while self.packets[server, way] and self.in_flight[server, way] < _WINDOW:
            size, frame = self.packets[server, way].popleft()
            self.in_flight[server, way] += 1
            time = self._occupy(("client", way), self.now, size / self.rate)
            time = self._occupy((server, way), time, size / self.server_rates.get(server, 1e12))
            self._at(time + self.round_trips_s[server] / 2, self._arrive, server, way, size, frame)

    def _arrive(self, server, way, size, frame):
        self.in_flight[server, way] -= 1
        self.carried[server] += size
        self._transmit(server, way)
        if frame and way == DOWN:
            self.client.receive(server, frame, self.now)
        elif frame and self.faults.get(server) != "silent":
            request = messages.parse_request_untrusted(frame)
            self.requests[server, request.kind] += 1
            status, body = self.answer(self.stores[server], None, request)
            time = self.now if request.kind == QUESTION else self._occupy(server, self.now, self.work_s[server])
            self._at(time, self._send, server, DOWN, bytes((request.kind, status)) + body)
