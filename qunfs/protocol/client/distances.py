"""Find the servers that are consistently slower than the others.

The cause may be distance, load or a slow disk.  Occasional pauses are left to :mod:`delay_budget`.

Such a server is asked last, but reads still go to it, since it may have an update that its substitute lacks.  Its reply
is awaited only then.  Suspicion and lateness outrank speed, so a liar gains nothing by seeming near.

Clients at different sites may therefore choose different quorums.  An object that both write then costs a fetch
whenever the writer changes.
"""

from typing import Final

_SLOWER_TIMES: Final = 1.2
_SLOWER_BY_S: Final = 0.003
"""A reply is clearly slower than another if it takes this many times as long, plus this much."""
_SAMPLES: Final = 16
_SLOW_SAMPLES: Final = 12
"""A server lags if this many of its last ``_SAMPLES`` replies to one kind of request were clearly slower than usual."""
_KEPT_S: Final = 60.0
_KEPT_SAMPLES: Final = 2000
"""A lag is measured again after both this time and this many replies, so that neither busy nor idle clients notice."""


def is_clearly_slower(taken_s: float, usual_s: float) -> bool:
    """Return whether a reply time exceeds another by more than noise does."""
    return taken_s > _SLOWER_TIMES * usual_s + _SLOWER_BY_S


class Distances:
    """The servers to ask last.  There are at most ``spare``, and each is clearly slower than all that remain."""

    def __init__(self, spare: int) -> None:
        self._spare = spare
        self._samples: dict[tuple[int, int], list[float]] = {}
        """Map from (server, kind) to the times of its latest replies, with 0 for each that was not slow."""
        self._lags: dict[int, float] = {}
        """Map from each lagging server to its median reply time."""
        self._kept_until = 0.0
        self._samples_left = 0
        self.far: frozenset[int] = frozenset()
        """The servers to ask last."""

    def record(self, server: int, kind: int, taken_s: float, usual_s: float, now: float) -> None:
        """Record that a server took ``taken_s`` to reply to a request for which others took ``usual_s``.

        The caller must measure ``usual_s`` so that lying servers cannot raise it.  ``kind`` keeps the samples of reads
        apart from those of other requests.

        Record at most one reply for each round trip, or a single pause would fill the samples.
        """
        self._samples_left -= 1
        if self._lags and self._samples_left < 0 and now >= self._kept_until:
            self._lags.clear()
            self.far = frozenset()
        is_slow = is_clearly_slower(taken_s, usual_s)
        if not is_slow and (not self._samples or (server, kind) not in self._samples):
            return
        samples = self._samples.pop((server, kind), [])[1 - _SAMPLES :]
        samples.append(taken_s if is_slow else 0.0)
        slow = len(samples) - samples.count(0.0)
        if slow >= _SLOW_SAMPLES:
            self._set_lag(server, sorted(samples)[len(samples) // 2], now)
        elif slow:
            self._samples[server, kind] = samples

    def _set_lag(self, server: int, lag_s: float, now: float) -> None:
        if not self._lags:
            self._kept_until = now + _KEPT_S
            self._samples_left = _KEPT_SAMPLES
        self._lags[server] = lag_s
        needed_s = max(sorted(self._lags.values(), reverse=True)[self._spare :], default=0.0)
        self.far = frozenset([other for other, lag in self._lags.items() if is_clearly_slower(lag, needed_s)])
