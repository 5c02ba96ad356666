"""Two NFS servers, a mount, and client machines that behave as Linux's lockd and rpc.statd do, on a simulated network.

The servers run their real callbacks; only sockets are replaced.  Each program has its own user and at most one lock.
"""

import contextlib
import errno
import math
from dataclasses import dataclass, replace
from ipaddress import ip_address
from itertools import count
from types import SimpleNamespace

import trio

from qunfs.client.locks.ranges import END, Lock, LockKind
from qunfs.nfsd import rpc
from qunfs.nfsd.arrival_times import RECENT_S, ArrivalTime, CallExpired
from qunfs.nfsd.locks.callbacks import Callbacks
from qunfs.nfsd.locks.monitor_list import FILE_NAME
from qunfs.nfsd.record_marking import marked
from qunfs.nfsd.xdr import opaque, uints
from qunfs.objects.ids import ROOT
from tests.support.metadata import ROOT_USER
from tests.support.nfs_caller import Caller
from tests.support.nlm_client import COOKIE, GRACE, GRANTED, NLM, NSM, PORTMAP, Client
from tests.support.rfc1813 import FILE_SYNC

FIXED = "192.0.2.1"
FLOATING = "192.0.2.100"
FILES = range(3)
RETRY_S = 5
_RPCBIND = 111
_STATD = 662


class Connection(contextlib.nullcontext):
    """A server's connection to one daemon of a client."""

    def __init__(self, program, source):
        super().__init__(self)
        self._dispatcher = rpc.Dispatcher([program])
        self._peer = rpc.Peer(ip_address(source), 7000)
        self.socket = SimpleNamespace(getsockname=lambda: (source, 7000))

    async def send_all(self, data):
        self._reply = marked(await self._dispatcher.answer_untrusted(data[4:], self._peer))

    async def receive_some(self, _most):
        return self._reply


class Network(Callbacks):
    def __init__(self, world, number):
        super().__init__("::", _RPCBIND)
        self._world = world
        self._number = number

    def has_address(self, local):
        return self._world.places[str(local)] == self._number

    async def _connect(self, link, port):
        source = str(link.local or FIXED)
        if not self.has_address(source):
            raise OSError(errno.EADDRNOTAVAIL, "no such address")
        (machine,) = (one for one in self._world.machines if one.address == str(link.address))
        await trio.sleep(math.inf if machine.is_deaf else 0.001)
        if port not in (daemons := machine.daemons()):
            raise ConnectionRefusedError(errno.ECONNREFUSED, "refused")
        return Connection(daemons[port], source)


@dataclass(eq=False)
class Belief:
    """A program believes that it has a whole file locked."""

    file: int
    exclusive: bool
    is_reclaimed: bool = True
    may_be_lost: bool = False
    """One of the guide's reasons for a loss has occurred."""
    is_lost: bool = False


class KernelMount:
    """What a machine's kernel keeps for one server address.  It stands in for the server towards a Caller."""

    def __init__(self, machine, server):
        self.machine = machine
        self.server = server
        self.world = machine.world
        self.dispatcher = self
        self.reclaiming = trio.Lock()
        self.server_state = 0
        self._connection = (None, 0.0)

    async def answer_untrusted(self, message, _peer=None, port=700):
        """Send a call until it is answered, as a hard mount does."""
        while True:
            if server := self.world.servers.get(self.world.places[self.server]):
                if self._connection[0] is not server:
                    self._connection = server, trio.current_time()
                peer = rpc.Peer(ip_address(self.machine.address), port, None, ip_address(self.server))
                arrival = ArrivalTime(trio.current_time(), math.inf, self._connection[1])
                with contextlib.suppress(CallExpired), trio.CancelScope() as scope:
                    server.calls.append(scope)
                    return await server.dispatcher.answer_untrusted(message, peer, True, arrival)
            self._connection = None, 0.0
            await trio.sleep(0.5)

    async def reclaim(self):
        """Reclaim one lock after the other, without a state number, and never again once it was refused."""
        async with self.reclaiming:
            for program in self.machine.programs:
                if program.mount is self and (belief := program.belief) and belief.is_reclaimed:
                    await trio.sleep(self.machine.reclaim_s)
                    client = replace(program.client(belief.file), state=0)
                    arguments = client.locking(exclusive=belief.exclusive, reclaim=True)
                    belief.is_reclaimed = await program.call(2, arguments) == GRANTED


class Program:
    def __init__(self, mount, svid, uid):
        self.mount = mount
        self.machine = mount.machine
        self.world = mount.world
        self.svid = svid
        self.uid = uid
        self.belief = None
        self.sent = []

    def __repr__(self):
        return f"user {self.uid} at {self.machine.address} through {self.mount.server}"

    def client(self, file):
        return Client(0, self.world.handles[file], svid=self.svid, uid=self.uid, state=self.machine.state)

    async def call(self, procedure, arguments, *, keep=False):
        message = replace(self.client(0), xid=next(self.world.xids)).message(NLM, procedure, COOKIE + arguments)
        reply = await self.mount.answer_untrusted(message)
        assert reply[20:24] == uints(0)
        if keep:
            self.sent.append((self.world.epoch, trio.current_time(), message))
        return int.from_bytes(reply[-4:], "big")

    async def _lock(self, file, exclusive, *span):
        with trio.fail_after(600):
            while True:
                state = self.mount.server_state
                status = await self.call(2, self.client(file).locking(*span, exclusive=exclusive), keep=True)
                if status == GRACE:
                    await trio.sleep(RETRY_S)
                elif status != GRANTED or state == self.mount.server_state:
                    return status == GRANTED

    async def lock(self, file, exclusive=True, spans=((0, 0),)):
        if self.belief or "lockd" not in self.machine.runs:
            return False
        for span in spans:
            if not await self._lock(file, exclusive, *span):
                return False
        self.belief = self.world.granted(file, exclusive)
        return True

    async def unlock(self):
        async with self.mount.reclaiming:
            belief = self.belief
            self.belief = None
        if belief:
            assert await self.call(4, self.client(belief.file).span(), keep=True) == GRANTED

    async def repeat(self):
        """Deliver late copies of recent calls, whose answers the kernel drops."""
        for epoch, at, message in reversed(self.sent):
            if epoch == self.world.epoch and trio.current_time() < at + 60:
                await self.mount.answer_untrusted(message)

    async def write(self):
        handle = self.world.handles[self.belief.file if self.belief else 0]
        caller = Caller(self.mount, self.uid)
        with trio.fail_after(600):
            while (status := (await caller.put(handle, b"x", how=FILE_SYNC)).status) == "JUKEBOX":  # noqa: ASYNC110
                await trio.sleep(RETRY_S)
        assert status != "OK" or not (self.belief and self.belief.is_lost), f"{self} writes under a lost lock"
        return status == "OK"


class ClientHost:
    def __init__(self, world, address):
        self.world = world
        self.address = address
        self.state = 3
        self.port = 4000
        self.reclaim_s = 0.1
        self.programs = []
        self.boot()

    def __repr__(self):
        return self.address

    def boot(self, runs=("rpcbind", "statd", "lockd")):
        """Start with new programs.  Owners are numbered for each server address, and the same after each boot."""
        self.runs, self.is_deaf, uids = set(runs), False, count(1000)
        for program in self.programs:
            program.belief = None
        self.mounts = [KernelMount(self, server) for server in self.world.places]
        self.programs = [Program(mount, svid, next(uids)) for mount in self.mounts for svid in (0, 1)]

    async def reboot(self, notify_from=None):
        """Without a port for sm-notify, its notice is lost."""
        self.state += 2
        self.boot()
        if notify_from:
            await self.announce(notify_from)

    async def announce(self, port=700):
        for mount in self.mounts:
            await mount.answer_untrusted(Client(0).message(NSM, 6, opaque(b"ann") + uints(self.state)), port=port)

    async def reinstall(self, runs=("rpcbind", "statd", "lockd")):
        """Die, have the locks broken as the guide says, and come back with no sign of a reboot."""
        self.is_deaf = True
        for file in FILES:
            await self.world.break_locks(file)
        self.boot(runs)

    def daemons(self):
        every = {
            "rpcbind": (_RPCBIND, rpc.Program(*PORTMAP, {3: self._getport})),
            "statd": (_STATD, rpc.Program(*NSM, {1: self._stat, 6: self._notify})),
            "lockd": (self.port, rpc.Program(*NLM, {})),
        }
        return dict(every[name] for name in self.runs)

    async def _getport(self, call):
        return uints({program.number: port for port, program in self.daemons().items()}.get(call.arguments.uint(), 0))

    async def _stat(self, _call):
        return uints(0, self.state)

    async def _notify(self, call):
        """Acknowledge any notice, but act only on a new state number of an address that is mounted."""
        name = call.arguments.opaque(255).decode()
        state = call.arguments.uint()
        for mount in self.mounts:
            if mount.server in (name, str(call.peer.address)) and state != mount.server_state:
                mount.server_state = state
                self.world.tasks.start_soon(mount.reclaim)
        return b""


class LockModel:
    def __init__(self, cluster, tasks):
        self.cluster = cluster
        self.tasks = tasks
        self.xids = count(1)
        self.epoch = 0
        self.places = {FIXED: 2, FLOATING: 2}
        self.servers = {}
        self.machines = [ClientHost(self, f"127.0.21.{number}") for number in (2, 3)]

    async def begin(self):
        self.objects = [await self.cluster.house.make(ROOT, b"%d" % file, mode=0o666) for file in FILES]
        self.handles = [self.cluster.access.handles.make(b"/", ROOT, obj) for obj in self.objects]
        await self.start(2)
        await self.start(3)

    def programs(self):
        return [program for machine in self.machines for program in machine.programs]

    def beliefs(self, file):
        return [one.belief for one in self.programs() if one.belief and one.belief.file == file]

    def endanger(self, is_concerned):
        for program in self.programs():
            if program.belief and is_concerned(program):
                program.belief.may_be_lost = True

    def granted(self, file, exclusive):
        for other in self.beliefs(file):
            if exclusive or other.exclusive:
                assert other.may_be_lost, f"two programs hold file {file}"
                other.is_lost = True
        return Belief(file, exclusive)

    async def start(self, number=2):
        async def serve(task_status):
            path = self.cluster.folder / str(number) / FILE_NAME
            async with self.cluster.serving(number, Network(self, number)) as (client, _):
                self.cluster.manager.is_advertised = True
                server = SimpleNamespace(dispatcher=client.at.dispatcher, calls=[], end=trio.Event(), gone=trio.Event())
                task_status.started(server)
                await server.end.wait()
                listed = path.exists() and path.read_bytes()
            if listed:  # A killed server writes nothing at its end.
                path.write_bytes(listed)
            server.gone.set()

        self.servers[number] = await self.tasks.start(serve)

    async def kill(self, number=2):
        server = self.servers.pop(number)
        self.epoch = self.epoch + 1
        for call in server.calls:
            call.cancel()
        server.end.set()
        await server.gone.wait()

    async def restart(self, number=2):
        await self.kill(number)
        await self.start(number)

    async def outage(self, file, number=2):
        """Let the mount ask for a lock while a server is down."""
        await self.kill(number)
        self.endanger(lambda program: program.belief.file == file)
        await self.is_free(file)
        await self.start(number)

    async def move(self, number):
        self.endanger(lambda program: program.mount.server == FLOATING)
        self.places[FLOATING] = None
        self.epoch = self.epoch + 1
        await trio.sleep(RECENT_S)
        self.places[FLOATING] = number

    async def break_locks(self, file):
        self.endanger(lambda program: program.belief.file == file)
        await self.cluster.admin().break_all(b"/%d" % file)
        await trio.sleep(2)

    async def is_free(self, file):
        """Try a lock on the mount, and give it back."""
        lock = Lock(self.objects[file], "a program", 0, END, True, LockKind.RECORD)
        if is_free := await self.cluster.mount.request(lock, ROOT_USER).outcome() is None:
            self.granted(file, exclusive=True)
            self.cluster.mount.unlock(lock)
        return is_free

    async def audit(self):
        """Check the second invariant, with time to recover."""
        for machine in self.machines:
            machine.is_deaf = False
        for program in self.programs():
            if not await program.write() and not (program.belief and program.belief.may_be_lost):
                assert await soon(program.write), f"{program} has lost no lock, and stays fenced"
        for file in FILES:
            if not await self.is_free(file) and not self.beliefs(file):
                assert await soon(self.is_free, file), f"file {file} stays locked, and no program holds it"


async def soon(attempt, *arguments):
    for _ in range(30):
        await trio.sleep(RETRY_S)
        if await attempt(*arguments):
            return True
    return False
