"""This module restarts a machine's servers one at a time, so that operations go on."""

import os
import shlex
import time
from collections.abc import Callable, Sequence
from typing import Final

from qunfs.admin.servers import of_this_machine, start
from qunfs.admin.upgrade import Readiness
from qunfs.cluster import Cluster
from qunfs.cluster.model import LISTEN, TCP_ONLY
from qunfs.driver.base import REDIAL_MAX_S
from qunfs.host import log_file, processes, units
from qunfs.native import PURE
from qunfs.net.introductions import RELEASE
from qunfs.protocol.model.errors import LocalError

_LOOK_S: Final = 0.3
_VARIABLES_KEPT: Final = (LISTEN, TCP_ONLY, PURE, log_file.LIMIT_VARIABLE)


class Roll:
    """Each wait takes ``seconds`` at most.  ``show`` hears what it is for, and ``warn`` what the operator must read."""

    def __init__(
        self,
        loaded: Cluster,
        client: str | None,
        seconds: float,
        show: Callable[[str], None],
        warn: Callable[[str], None],
    ) -> None:
        self._loaded, self._client, self._seconds, self._show, self._warn = loaded, client, seconds, show, warn
        self._directory = shlex.quote(str(loaded.directory))

    def servers_here(self, wanted: Sequence[int]) -> list[int]:
        """Return the wanted servers, or all of this machine.  Raises LocalError if one cannot be restarted here."""
        here, running = of_this_machine(self._loaded)
        servers = list(dict.fromkeys(wanted or here))
        for server in servers:
            if server not in here:
                raise LocalError(f"server {server} is not on this machine; choose from {', '.join(map(str, here))}")
            if server not in running:
                raise LocalError(f"server {server} does not run; first start it: qunfs up {self._directory}")
            self._options(server)
        Readiness(self._loaded, self._client)  # this fails if the release cannot serve the cluster's protocol
        return servers

    def await_others(self, server: int | None = None) -> None:
        """Return when a server, or any one, may stop.  Raises LocalError."""
        self._await("no server may stop", lambda now: now.against_stopping(server))

    def await_back(self, server: int) -> Readiness:
        """Return when a server takes part again, and its clients have had the time to call it.  Raises LocalError."""
        now = self._await(
            f"server {server} is not back", lambda now: now.absent.get(server) and f"it {now.absent[server]}"
        )
        time.sleep(REDIAL_MAX_S)
        return now

    def restart(self, server: int) -> None:
        """Stop a server, start it with this release and its old options, and await it.  Raises LocalError."""
        options, pid = self._options(server), processes.replica_pid(self._loaded, server) or 0
        for name in _VARIABLES_KEPT:
            os.environ.pop(name, None)
            if (value := processes.variable_of(pid, name)) is not None:
                os.environ[name] = value
        renew = f"qunfs deploy systemd {self._directory} -o /etc/systemd/system --force && systemctl daemon-reload"
        self._show(f"server {server} restarts")
        units.stop(self._loaded, [server])
        try:
            start(self._loaded, [server], options, lambda _: None, self._warn)
            release = self.await_back(server).status.replicas[server].release
        except LocalError as error:
            listen = ["--listen", os.environ[LISTEN]] if os.environ.get(LISTEN) else []
            again = f"qunfs up {self._directory} {shlex.join([*options, *listen])}".strip()
            first = f"{renew}; then " if units.are_installed(self._loaded) else ""
            raise LocalError(
                f"{error}; no further server was stopped. Before the finish, use the old release to go back: {first}"
                f"--restart if the server runs, and otherwise: {again}"
            ) from error
        if release != RELEASE:
            raise LocalError(
                f"server {server} has come back with {release}, since its unit names another installation; run: {renew}"
            )

    def _options(self, server: int) -> list[str]:
        """Return the options of a running server.  That a loss was accepted once does not hold for the next start."""
        if units.are_installed(self._loaded):
            return []
        options = processes.options_of(processes.replica_pid(self._loaded, server) or 0)
        if options is None:
            raise LocalError(
                f"server {server} was started neither by qunfs up nor by its unit; restart it in your own way, "
                f"between two runs of: qunfs upgrade {self._directory} --wait"
            )
        return [option for option in options if option != "--accept-loss"]

    def _await(self, failure: str, obstacle_in: Callable[[Readiness], str | None]) -> Readiness:
        end = time.monotonic() + self._seconds
        while obstacle := obstacle_in(now := Readiness(self._loaded, self._client)):
            if time.monotonic() > end:
                raise LocalError(
                    f"{failure} after {self._seconds:g} s: {obstacle}; see: qunfs status {self._directory}"
                )
            self._show(f"{failure} yet: {obstacle}")
            time.sleep(_LOOK_S)
        return now
