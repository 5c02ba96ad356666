"""A block dispatcher with simulated servers."""

import heapq
import itertools
import random
from collections import Counter

from qunfs.client.blocks.dispatcher import Dispatcher
from qunfs.client.blocks.request_queue import BlockJob
from qunfs.net.blocks import messages
from qunfs.net.blocks.messages import GET, PUT, QUESTION, BlockStatus
from qunfs.net.blocks.placing import preference
from qunfs.protocol.model.errors import MalformedMessage
from qunfs.protocol.model.quorum import threshold

LIES = ["wrong", "none", "silent", "drip", "full", "forbids", "noise", "hangs up"]
WAITS = "waits"


class SimulatedDispatch:
    limit_s = 60

    def __init__(self, seed=0, b=1, t=1):
        self.rng = random.Random(seed)
        self.quorums = threshold(b, t)
        self.client = Dispatcher(self.quorums)
        self.now = 1000.0
        self.servers = range(self.quorums.n)
        self.stores = [{} for _ in self.servers]
        self.faults = {}
        self.requests = Counter()
        self.events = []
        self.numbers = itertools.count()
        self.busy_until = Counter()
        for server in self.servers:
            self.client.connected(server, self.now)

    def put(self, blocks):
        return self.run(
            [BlockJob(PUT, name, block, preference(name, self.quorums.n)) for name, block in blocks.items()]
        )

    def get(self, names):
        return self.run([BlockJob(GET, name, b"", preference(name, self.quorums.n)) for name in names])

    def run(self, jobs):
        ticket = self.client.submit(jobs, self.now)
        end = self.now + self.limit_s
        while not (done := self.client.take_output()[1]):
            if self.now > end:
                self.client.cancel(ticket, self.now)
                return WAITS
            self.step()
        (completion,) = done
        return getattr(completion.result, "errno", completion.result)

    def step(self):
        for server in list(self.client.sending):
            while request := self.client.next_request(server):
                self.serve(server, messages.parse_request_untrusted(b"".join(request)))
        if not self.events or self.events[0][0] > self.client.next_tick():
            self.now = max(self.now, self.client.next_tick())
            self.client.tick(self.now)
            return
        self.now, _, server, reply = heapq.heappop(self.events)
        if reply is None:
            self.client.connected(server, self.now)
            return
        try:
            self.client.receive(server, reply, self.now)
        except MalformedMessage:
            assert server in self.faults
            self.client.disconnected(server, self.now)
            others = [event for event in self.events if event[2] != server]
            self.events = sorted([*others, (self.now + 0.1, next(self.numbers), server, None)])

    def serve(self, server, request):
        self.requests[server, request.kind] += 1
        fault = self.faults.get(server)
        fault = self.rng.choice(LIES) if fault == "any" else fault
        status, body = self.answer(self.stores[server], fault, request)
        noise = bytes(self.rng.choices(range(4), k=self.rng.randrange(6)))
        reply = {"noise": noise, "hangs up": b""}.get(fault, bytes((request.kind, status)) + body)
        delay_s = {"drip": 0.15, "hangs up": 0.15, "slow": 1.5}.get(fault, self.rng.uniform(0.0001, 0.001))
        if fault != "silent":
            self.busy_until[server] = max(self.now, self.busy_until[server]) + delay_s
            heapq.heappush(self.events, (self.busy_until[server], next(self.numbers), server, reply))

    def answer(self, store, fault, request):
        if request.kind == QUESTION or fault == "forbids":
            return BlockStatus.FORBIDDEN, b""
        if fault == "disk":
            return BlockStatus.DISK_FAILED, b""
        (name,) = request.names
        if request.kind == GET:
            block = b"wrong" if fault == "wrong" else None if fault == "none" else store.get(name)
            return (BlockStatus.MISSING, b"") if block is None else (BlockStatus.OK, block)
        if fault == "full":
            return BlockStatus.FULL, b""
        if fault != "none":
            store[name] = bytes(request.block)
        return BlockStatus.OK, b""

    def holders(self, name):
        return {server for server in self.servers if name in self.stores[server]}
