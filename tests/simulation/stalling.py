"""A client on a machine whose clocks drift, and which may be stopped or suspended."""

from collections.abc import Callable
from functools import partial

from tests.simulation.files import FilesClient, FilesWorld
from tests.simulation.network import Link


class Stalling(FilesClient):
    """What happens to it during a stall is put off."""

    def __init__(self, world: FilesWorld, index: int, incarnation: int, loops: int) -> None:
        super().__init__(world, index, incarnation, loops)
        self._rate = self.chance.choice((0.955, 1.0, 1.045))
        self._origin_s = self.chance.uniform(0, 1000)
        self._put_off: list[Callable[[], None]] | None = None
        """What has happened during a stall."""

    def now(self) -> float:
        return self._origin_s + self._rate * self.world.clock.now

    def wall_ns(self) -> int:
        return self.world.clock.wall_ns(self.skew_s + (self._rate - 1) * self.world.clock.now)

    def stall(self, seconds: float, is_suspended: bool) -> None:
        """Do nothing for a while; in a suspend the monotonic clock stands still."""
        if self._put_off is None:
            self.world.trace(f"{self.address} {'is suspended' if is_suspended else 'stalls'} for {seconds} s")
            self.world.seen["suspends" if is_suspended else "stalls"] += 1
            self._put_off = []
            self.world.clock.after(seconds, partial(self._resume, seconds * is_suspended))

    def _resume(self, missed_s: float) -> None:
        """Users come first, before it has heard what happened meanwhile."""
        put_off = self._put_off or []
        self._put_off = None
        self._origin_s -= missed_s * self._rate
        self._wake_users()
        for action in put_off:
            action()

    def _wake_users(self) -> None:
        """A stall is over."""

    def _when_awake(self, action: Callable[..., None], *arguments: object) -> None:
        if self._put_off is not None:
            self._put_off.append(partial(action, *arguments))
        elif self.up:
            self.client.wall_ns = self.wall_ns()
            action(*arguments)

    def on_message(self, link: Link, payload: bytes) -> None:
        self._when_awake(super().on_message, link, payload)

    def on_broken(self, link: Link) -> None:
        self._when_awake(super().on_broken, link)

    def _dial(self, server: int) -> None:
        self._when_awake(super()._dial, server)

    def _tick(self) -> None:
        self._when_awake(super()._tick)
