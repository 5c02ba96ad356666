"""A run of :mod:`outages` in which all clocks are wrong together for a while, and are then corrected.

No update may run twice, and later ones must succeed with the right mtime.
"""

from typing import Final

from qunfs.objects.state import ATTRIBUTES_ROW, unpack_attributes
from tests.simulation.oracles import Violation
from tests.simulation.outages import DONE_WITHIN_S, HOUR_S, KINDS, OutagesWorld
from tests.simulation.outages_clients import OutageClient
from tests.simulation.outages_oracles import Told, Update

DAY_S: Final = 24 * HOUR_S
WRONG_BY_S: Final = (365 * DAY_S, 365 * DAY_S, 365 * DAY_S, 3 * DAY_S, 5 * HOUR_S, -5 * HOUR_S, -365 * DAY_S)
WRONG_FOR_S: Final = (60.0, 2 * HOUR_S, 2 * HOUR_S, 31 * DAY_S)
"""The longer times evict the answers of ordinary updates, and those of write-back batches."""


class ClocksWorld(OutagesWorld):
    """Updates that meet the correction run at most once, and later ones must succeed with the right mtime."""

    def run(self) -> None:
        chance = self.chance
        for mount in self.clients:
            mount.start()
        near = self._prepare(self.clients[0])
        self._require_writable(near[0])
        self._set_clocks(chance.choice(WRONG_BY_S))
        self._require_writable(near[0])
        self._be_away(chance.choice(WRONG_FOR_S), chance.random() < 0.3)
        self._restart_some()
        mount = chance.choice(self.clients)
        self._create(mount, near[0])
        near += self._prepare(mount)
        self._correct_during_work(mount, near)
        self._restart_some()
        for directory in near:
            if not self.oracles.is_dead(directory):
                self._require_writable(directory)
        if self.plan.mode == "liveness":
            self._isolate()
        self._conclude()
        self._sum_up()

    def _isolate(self) -> None:
        """Leave t servers faulty.  Each mount in turn must then get its updates done, with the right mtime."""
        self._stop_servers()
        self._require_writable(self._prepare(self.chance.choice(self.clients))[0])

    def _set_clocks(self, ahead_s: float) -> None:
        self.trace(f"all clocks are {ahead_s:.0f} s ahead")
        self.clock.wrong_by_s = ahead_s

    def _restart_some(self) -> None:
        for mount in list(self.clients):
            if self.chance.random() < 0.4:
                mount.crash()
                self._wake(mount)

    def _correct_during_work(self, mount: OutageClient, near: list[int]) -> None:
        chance = self.chance
        for kind in chance.choices(KINDS, k=3):
            self._do(mount, self._draw(mount, kind, near))
        if is_deaf := chance.random() < 0.5:
            self._disturb(mount, "deaf")
        self._pass(chance.choice((0.0, 0.001, 0.05)))
        for update in mount.under_way_now:
            update.has_wrong_clock = True
        self.seen["corrections during updates"] += not mount.idle()
        self._set_clocks(0.0)
        if is_deaf:
            mount.cut_off()
            mount.reconnect()
        self._finish(mount)

    def _create(self, mount: OutageClient, directory: int) -> None:
        update = Update(mount.address.index, "create", number=len(self.oracles.updates) + 1)
        update.places = ((directory, b"%d" % update.number),)
        self._do(mount, update)
        self._finish(mount)
        if update.told is not Told.RAN:
            raise Violation(f"unwritable: {update} is answered {update.words}, although all clocks agree")

    def _require_writable(self, directory: int) -> None:
        for mount in self.clients:
            before = unpack_attributes(self.oracles.state(directory)[ATTRIBUTES_ROW])
            self._create(mount, directory)
            after = unpack_attributes(self.oracles.state(directory)[ATTRIBUTES_ROW])
            off_s = (after.mtime - self.clock.wall_ns()) / 1e9
            if after.ctime <= before.ctime or after.mtime == before.mtime or not -DONE_WITHIN_S < off_s < HOUR_S / 2:
                raise Violation(
                    f"misdated: a time of {self.name_of(directory)} stands still, or is {off_s:.0f} s ahead"
                )
            self.seen["mtimes behind their ctime"] += after.mtime < after.ctime
