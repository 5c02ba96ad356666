"""A run in which time passes: mounts and servers are away for minutes or days while updates wait.

A run is two *episodes*.  In each, one mount loses touch in the middle of its work, and may be paused or killed.
Others go on with the same files, time leaps, servers reap what is dead, and the mount comes back.

Its late updates must destroy nothing, and only a conflict may drop one.  There is no phase for liveness.
"""

from collections.abc import Callable, Sequence
from dataclasses import replace
from types import SimpleNamespace
from typing import Final

from qunfs.client.delegation.caching_client import Mode
from qunfs.objects.ids import TOPOLOGY, is_directory, is_valid
from qunfs.protocol.model.messages import HistoryQuery, Query, ToServer
from qunfs.protocol.model.messages import Update as UpdateMessage
from qunfs.protocol.model.parsing import parse_reply_untrusted
from qunfs.protocol.replica.state_machine import Send
from tests.simulation.files import FilesWorld
from tests.simulation.network import Weather
from tests.simulation.oracles import Violation
from tests.simulation.outages_clients import Folder, OutageClient
from tests.simulation.outages_oracles import MAKING, WRITING, OutageOracles, Place, Told, Update
from tests.simulation.reaping_liars import GraveLiar
from tests.simulation.reaping_world import Sexton
from tests.simulation.servers import READ_WRITE

MOUNTS: Final = (1, 2, 3)
HOUR_S: Final = 3600.0
AWAY_S: Final = (3.0, 65.0, 700.0, 2 * HOUR_S, 2 * HOUR_S, 30 * HOUR_S, 9 * 24 * HOUR_S)
"""The longest leaps of a run together stay below the 30 days for which a journal may be sent."""
WRONG_BY_S: Final = (2 * HOUR_S, 2 * HOUR_S, 50 * HOUR_S, 700.0, -2 * HOUR_S)
KINDS: Final = (*("create", "chmod", "rewrite", "append", "remove", "replace") * 2, "mkdir", "truncate", "rename")
DONE_WITHIN_S: Final = 120.0
"""For all that is under way when nobody is away: leases that expire, and back-offs."""


class Undertaker(GraveLiar):
    """In most runs it keeps its clients' trust with the truth, and only says too early that the dead are reaped."""

    def _choose_character(self) -> None:
        super()._choose_character()
        self._is_patient = self.chance.random() < 0.7
        if self._is_patient:
            self.twins = False
            self.vices = ("gone",)
            self.honesty = 1.0
            self._withholds = False
            self.tales = (self.chance.choice(("false tombstones", "false closings")),)

    def _spoil(self, send: Send, message: ToServer) -> list[Send]:
        oracles = self.world.oracles
        objects = [obj for some in self._objects for obj in some]
        for obj in objects:
            oracles.know(obj)
        if not self._is_patient or isinstance(message, HistoryQuery):
            return super()._spoil(send, message)
        if isinstance(message, Query | UpdateMessage) and any(map(oracles.is_dead, objects)):
            number, reply = parse_reply_untrusted(send.payload, self._objects, self.world.quorums.n)
            return self._lying("gone", send, self._lie("gone", reply, message).pack(number))
        return [send]


class OutagesWorld(FilesWorld):
    """Episodes, and then calm in which everything must come to an end."""

    LIAR = Undertaker
    SERVER = Sexton
    skews = 1.0
    oracles: OutageOracles
    clients: list[OutageClient]

    # ---- making it

    def _make_oracles(self) -> None:
        self.oracles = OutageOracles(self.quorums, self._choose_liars(), self.clock, self.trace)
        for obj, rows in self.genesis.items():
            self.oracles.meet(obj, tuple(sorted(rows.items())))
        self.journal = SimpleNamespace(operations=self.oracles.updates, seen={})

    def _make_weather(self) -> None:
        """Other workloads have the storms; here they would only keep leases from coming about."""
        super()._make_weather()
        self.network.weather = Weather(self.chance.choice((0.0003, 0.001)), duplication=self.chance.choice((0, 0.05)))
        self.rates = dict.fromkeys(self.rates, 0.0)
        self.limits = replace(self.limits, sync_chunk_bytes=256 * 1024)

    def _make_servers(self) -> None:
        self.justification = SimpleNamespace(stepped=lambda *_: None)
        super()._make_servers()
        self._sextons = [server for server in self.servers if isinstance(server, Sexton)]
        may_be_wrong = not self.plan.levels and self.quorums.t > len(self.oracles.malevolent)
        self._wrong = self.chance.choice(self._sextons) if may_be_wrong else None
        """The server whose clock is wrong at times.  It counts among the t faulty ones."""

    def _grant_rights(self, correct: int) -> None:
        self.rights = dict.fromkeys(MOUNTS, READ_WRITE)

    def _make_clients(self) -> None:
        self._incarnations = 0
        self._faults_on = True
        self.rogues = []
        self.has_local_contents = self.chance.random() < 0.25
        self._absent: list[OutageClient] = []
        second = self.chance.choice((Mode.ASYNC, Mode.WRITE_THROUGH))
        modes = (Mode.ASYNC, second, self.chance.choice((Mode.WRITE_THROUGH, Mode.NONE)))
        self.clients = [OutageClient(self, index, 0, Folder(mode)) for index, mode in zip(MOUNTS, modes, strict=True)]

    def name_of(self, obj: int) -> str:
        self.oracles.know(obj)
        return super().name_of(obj) if is_valid(obj) or obj == TOPOLOGY else f"L{self.oracles.objects.index(obj)}"

    # ---- time

    def _leap(self, seconds: float) -> None:
        """Let time pass at no cost, from a moment when no message is on its way if one comes soon."""
        end = self.clock.now + 0.02
        while self.clock.now < end and self._has_traffic():
            self._pass(0.002)
        self.clock.leap(seconds)

    def _has_traffic(self) -> bool:
        in_links = any(queue for link in self.network.links.values() for queue in link.queues.values())
        return in_links or any(server.inbox for server in self.servers)

    def _await(self, is_over: Callable[[], bool], seconds: float) -> bool:
        """Whether something is over within a time.  Long waits go in leaps, or polling would take most of a run."""
        began = self.clock.now
        while not is_over() and self.clock.now < began + seconds:
            for _ in range(15):
                if not is_over():
                    self._pass(0.003)
            if not is_over():
                self._leap(0.8)
        return is_over()

    # ---- work

    def _draw(self, mount: OutageClient, kind: str, near: Sequence[int]) -> Update | None:
        """An update of one of some objects or of what is in them, unless none fits."""
        chance = self.chance
        places = mount.folder.places
        kind = "report" if self.has_local_contents and kind in ("append", "rewrite") else kind
        busy = {obj for update in mount.under_way_now for obj in (update.obj, update.victim)}
        known = [obj for obj, (where, _) in places.items() if (obj in near or where in near) and obj not in busy]
        files = [obj for obj in known if not is_directory(obj)]
        directories = [obj for obj in known if is_directory(obj)]
        update = Update(mount.address.index, kind, number=len(self.oracles.updates) + 1)
        if kind in MAKING and directories:
            update.places = (self._new_place(mount, chance.choice(directories), update.number),)
        elif kind == "remove" and known:
            empty = [obj for obj in directories if all(where != obj for where, _ in places.values())]
            update.victim = chance.choice(files + empty if chance.random() < 0.85 and files else known)
            update.places = (places[update.victim],)
        elif kind == "rename" and files and directories:
            update.obj = chance.choice(files)
            update.places = (places[update.obj], self._new_place(mount, chance.choice(directories), update.number))
        elif kind == "replace" and len(files) > 1:
            update.obj, update.victim = chance.sample(files, 2)
            update.places = (places[update.obj], places[update.victim])
        elif kind in ("chmod", *WRITING) and files:
            update.obj = chance.choice(known if kind == "chmod" else files)
        else:
            return None
        return update if self.oracles.can_tell_apart(update) else None

    def _new_place(self, mount: OutageClient, directory: int, number: int) -> Place:
        """Often a name that another mount has just given."""
        recent = [other.places[-1] for other in self.oracles.updates[-8:] if other.places]
        taken = [place for place in recent if place[0] == directory and place not in mount.folder.places.values()]
        return self.chance.choice(taken) if taken and self.chance.random() < 0.4 else (directory, b"%d" % number)

    def _do(self, mount: OutageClient, update: Update | None) -> None:
        if update is not None:
            self.oracles.updates.append(update)
            objects = self.names([obj for obj in (update.obj, update.victim) if obj])
            places = " ".join(f"{self.name_of(where)}/{name.decode()}" for where, name in update.places)
            self.trace(f"{update} begins: {objects} {places}")
            mount.do(update)

    def _work_on(self, mount: OutageClient, near: Sequence[int], kinds: Sequence[str], timeout_s: float) -> None:
        """Make updates one after the other, for as long as their answers come in time."""
        for kind in kinds:
            self._do(mount, self._draw(mount, kind, near))
            if not self._await(lambda: not mount.is_waiting(), timeout_s):
                return

    def _finish(self, mount: OutageClient) -> None:
        if not self._await(mount.idle, DONE_WITHIN_S):
            waiting = ", ".join(map(str, mount.under_way_now)) or "its backlog"
            raise Violation(f"liveness: {mount.address} is not done with {waiting}; its log has {mount.folder.log}")

    # ---- running it

    def run(self) -> None:
        for server in self.servers:
            if isinstance(server, Undertaker):
                self.trace(f"{server.address} is malevolent: {server.describe()}")
        for mount in self.clients:
            self.trace(f"{mount.address} delegates: {mount.folder.mode.value}")
            mount.start()
        for stays_away in (self.chance.random() < 0.25, False):
            present = [self.clients[place] for place in (0, 0, 0, 1, 2) if self.clients[place] not in self._absent]
            near = self._episode(self.chance.choice(present))
            self.seen["two mounts away"] += len(self._absent) > 1
            while self._absent and not stays_away:
                self._come_back(self._absent.pop(self.chance.randrange(len(self._absent))), near)
        if self._wrong is not None and self.oracles.malevolent and self.chance.random() < 0.5:
            self._lose_an_answer(self.clients[-1], self.clients[0])
        self._conclude()
        self._sum_up()

    def _episode(self, mount: OutageClient) -> list[int]:
        """Send a mount away in the middle of its work; the directories in which it has worked."""
        chance = self.chance
        self._set_wrong_clock(0.2)
        near = self._prepare(mount)
        first = len(self.oracles.updates)
        are_servers_away = self._lose_touch(mount, near)
        chance.choice((mount.cut_off, mount.pause, mount.crash))()
        self._absent.append(mount)
        away_s = chance.choice(AWAY_S)
        is_leap_first = are_servers_away or chance.random() < 0.3
        if is_leap_first:
            self._be_away(away_s, are_servers_away)
        if chance.random() < 0.65:
            self._meddle(near, self.oracles.updates[first:])
        if not is_leap_first:
            self._be_away(away_s, chance.random() < 0.4)
        self._set_wrong_clock(0.8)
        self._sweep(self._sextons if away_s > HOUR_S else [])
        return near

    def _lose_an_answer(self, mount: OutageClient, other: OutageClient) -> None:
        """A liar and a fast clock agree only about what was removed a moment ago, which few episodes bring about."""
        chance = self.chance
        self._set_wrong_clock(0.0)
        near = self._prepare(mount)
        self._do(mount, self._draw(mount, chance.choice(("chmod", "append", "rename", "replace")), near))
        self._disturb(mount, "deaf")
        self._pass(0.02)
        mount.cut_off()
        other.folder.places = self.oracles.places()
        self._work_on(other, near, ("remove",) * 4, DONE_WITHIN_S)
        self._be_away(chance.choice(AWAY_S[:3]), chance.random() < 0.8)
        self._set_wrong_clock(1.0)
        self._come_back(mount, near)

    def _prepare(self, mount: OutageClient) -> list[int]:
        """Give a mount a directory with files, which are delegated to it if it writes back; that directory."""
        self._leap(700.0)  # a mount takes no lease for some minutes after a recall
        self._pass(0.02)
        places = mount.folder.places = self.oracles.places()
        for _ in range(2):  # a lease is opened after an update
            made = Update(mount.address.index, "mkdir", number=len(self.oracles.updates) + 1)
            made.places = ((self.chance.choice(self.tree.directories), b"%d" % made.number),)
            self._do(mount, made)
            self._finish(mount)
            if mount.folder.mode is not Mode.ASYNC or mount.client.lifecycle.copies.has(made.obj):
                break
            self._await(lambda: bool(mount.client.lifecycle.lease), 5.0)
        near = [made.obj]
        older = [obj for obj in places if not is_directory(obj)]
        if older and mount.client.lifecycle.lease and self.chance.random() < (0.8 if self._absent else 0.4):
            near.append(places[self.chance.choice(older)][0])
            for obj in [obj for obj in places if near[1] in (obj, places[obj][0])]:
                mount.take(obj)
                self._finish(mount)
        count = 3 if mount.folder.mode is Mode.ASYNC else 2
        self._work_on(mount, near, ("create",) * count + ("append",) * (count - 1), DONE_WITHIN_S)
        self._finish(mount)
        return near

    def _lose_touch(self, mount: OutageClient, near: Sequence[int]) -> bool:
        """Have a mount work while its requests or their replies begin to get lost; whether all servers go down."""
        chance = self.chance
        steps = chance.randint(3, 9) if mount.folder.mode is Mode.ASYNC else chance.randint(1, 3)
        at = chance.randrange((steps + 1) // 2)
        how = chance.choice(("deaf", "deaf", "deaf", "cut off", "outage"))
        for step in range(steps):
            if len(mount.under_way_now) < 3:
                self._do(mount, self._draw(mount, chance.choice(KINDS), near))
            if step == at:
                self._disturb(mount, how)
            self._pass(chance.choice((0.0, 0.0, 0.004, 0.04)))
        self._pass(chance.choice((0.001, 0.05, 0.05)))
        return how == "outage"

    def _disturb(self, mount: OutageClient, how: str) -> None:
        """A mount that is to go deaf still hears what it reads before it writes."""
        end = self.clock.now + 0.02
        while any(update.sign not in self.oracles.by_sign for update in mount.under_way_now) and self.clock.now < end:
            self._pass(0.0002)
        self.trace(f"{mount.address} loses touch: {how}")
        mount.is_deaf = True
        if how != "deaf":
            self.clock.after(self.network.delay(), mount.cut_off)

    def _meddle(self, near: Sequence[int], updates: Sequence[Update]) -> None:
        """Another mount works where one is away, mostly on the very files."""
        chance = self.chance
        mount = chance.choice([other for other in self.clients if other not in self._absent])
        mount.folder.places = self.oracles.places()
        objects = [obj for update in updates for obj in (update.obj, update.victim) if obj in mount.folder.places]
        for _ in range(chance.randint(1, 4)):
            if objects and chance.random() < 0.6:
                kind = chance.choice(("append", "rewrite", "chmod", "truncate", "remove", "remove"))
                self._work_on(mount, [chance.choice(objects)], [kind], DONE_WITHIN_S)
            else:
                self._work_on(mount, near, [chance.choice(KINDS)], DONE_WITHIN_S)
        if objects and mount.client.lifecycle.lease and chance.random() < 0.3:
            mount.take(chance.choice(objects))
        self._finish(mount)

    def _be_away(self, seconds: float, are_servers_away: bool) -> None:
        """Servers that have been down have forgotten the answers that they kept in memory."""
        self.trace(f"{seconds:.0f} s pass")
        self.seen["outages"] += are_servers_away
        for server in self._sextons if are_servers_away else ():
            server.go_away(seconds)
        self._leap(seconds)
        self._pass(0.1)

    def _set_wrong_clock(self, likelihood: float) -> None:
        if self._wrong is not None:
            is_wrong = self.chance.random() < likelihood
            self._wrong.skew_s = self.chance.choice(WRONG_BY_S) if is_wrong else 0.0
            self.trace(f"the clock of {self._wrong.address} is {self._wrong.skew_s:.0f} s ahead")
            self.seen["wrong clocks of servers"] += is_wrong
            self._sweep([self._wrong] if self._wrong.skew_s > HOUR_S else [])

    def _sweep(self, servers: Sequence[Sexton]) -> None:
        """The first pass closes the dead, and the second reaps them."""
        oracles = self.oracles
        for _ in range(2):
            due = [server for server in servers if any(oracles.is_dead(o) and server.holds(o) for o in oracles.objects)]
            for server in due:
                server.sweep(hurried=True)
            self._await(lambda due=due: not any(server.replica.busy() for server in due), 3.0)

    def _wake(self, mount: OutageClient) -> OutageClient:
        """The same mount, or if that was killed a new one with its journal."""
        if not mount.up:
            self._incarnations += 1
            place = self.clients.index(mount)
            mount = self.clients[place] = OutageClient(self, mount.address.index, self._incarnations, mount.folder)
        self.trace(f"{mount.address} is back")
        mount.resume()
        mount.reconnect()
        return mount

    def _come_back(self, mount: OutageClient, near: Sequence[int]) -> None:
        """A paused machine works for a while before its clock is set, and any mount may be killed as it catches up."""
        chance = self.chance
        mount = self._wake(mount)
        if mount.client.backlog.entries and chance.random() < 0.25:
            self._pass(chance.uniform(0, 40 * self.network.weather.delay_s))
            self.seen["kills during a replay"] += bool(mount.client.backlog.entries)
            mount.crash()
            self._be_away(chance.choice(AWAY_S[:4]), False)
            self._sweep(self._sextons)
            mount = self._wake(mount)
        if not mount.is_waiting():
            self._work_on(mount, near, chance.choices(KINDS, k=chance.choice((0, 0, 2))), 0.0)
        if mount.folder.behind_s:
            self._await(mount.idle, chance.choice((0.0, 0.5, 2.0)))
            self.trace(f"the clock of {mount.address} is set")
            mount.folder.behind_s = 0.0
        self._finish(mount)

    def _conclude(self) -> None:
        """A reader completes what failed updates have left at some servers: none of them may take effect after all."""
        reader = self.clients[-1]
        for update in self.oracles.updates:
            if update.told is Told.NOT_RUN:
                reader.look_at(update.victim or update.obj)
        for mount in self.clients:
            self._finish(mount)
