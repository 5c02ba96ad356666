"""The page /metrics, served by threads beside the program."""

import logging
import signal
import socket
import socketserver
import sys
import threading
from collections.abc import Callable, Iterable, Iterator, Mapping
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler
from typing import Any, Final

from prometheus_client import CollectorRegistry, Metric, ProcessCollector, generate_latest

from qunfs.host.metrics_channel import Figures

log = logging.getLogger("qunfs.metrics")

_CALLERS_MAX: Final = 8
_CONTENT_TYPE: Final = "text/plain; version=0.0.4; charset=utf-8"

Table = Mapping[str, tuple[str, str]]
"""By the name of a metric: the figure that it shows, and its help."""


class NoFigures(Exception):
    """The program does not answer; Prometheus is to take it for down."""


class Families:
    """Makes metrics that share a prefix and labels.  A name that ends in ``_total`` is a counter."""

    def __init__(self, prefix: str, cluster: bytes, **labels: str) -> None:
        self._prefix, self.labels = prefix, {"filesystem": cluster[:4].hex(), **labels}

    def one(self, name: str, about: str, value: float) -> Metric:
        """A single figure."""
        return self._family(name, about, [({}, value)])

    def by(self, label: str, name: str, about: str, values: Mapping[Any, float]) -> Metric:
        """A figure for each value of a label."""
        return self._family(name, about, [({label: str(key)}, value) for key, value in values.items()])

    def of(self, table: Table, figures: Figures) -> Iterator[Metric]:
        """What has not been counted yet is zero, so that its first increase shows."""
        return (self.one(name, about, figures.get(key, 0)) for name, (key, about) in table.items())

    def _family(self, name: str, about: str, samples: list[tuple[dict[str, str], float]]) -> Metric:
        name = f"{self._prefix}_{name}"
        family = Metric(name.removesuffix("_total"), about, "counter" if name.endswith("_total") else "gauge")
        for labels, value in samples:
            family.add_sample(name, self.labels | labels, float(value))
        return family


def serve(host: str, port: int, collect: Callable[[], Iterable[Metric]]) -> bool:
    """Serve until the process ends; False, with a warning, when the address cannot be had."""
    try:
        server = _Server(host, port, collect)
    except (OSError, UnicodeError) as error:
        why = getattr(error, "strerror", None) or error
        log.warning("no metrics: cannot listen on %s:%d (%s); restart with another address for them", host, port, why)
        return False
    before = signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())  # they must interrupt the main thread
    try:
        threading.Thread(target=server.serve_forever, args=(None,), name="metrics", daemon=True).start()
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, before)
    log.info("metrics at http://%s:%d/metrics", f"[{host}]" if ":" in host else host, server.server_address[1])
    return True


class _Server(socketserver.ThreadingTCPServer):
    """Unlike the server of prometheus-client, it has a limit on threads and hangs up on idle callers."""

    allow_reuse_address = daemon_threads = True

    def __init__(self, host: str, port: int, collect: Callable[[], Iterable[Metric]]) -> None:
        self.address_family = socket.AF_INET6 if ":" in host else socket.AF_INET
        super().__init__((host, port), _Handler)
        self._collect, self._collecting = collect, threading.Lock()
        self._callers: set[object] = set()
        self._registry = CollectorRegistry()
        self._registry.register(self)
        ProcessCollector(registry=self._registry)

    def collect(self) -> Iterable[Metric]:
        with self._collecting:
            return list(self._collect())

    def page(self) -> bytes:
        return generate_latest(self._registry)

    def verify_request(self, request: Any, _address: Any) -> bool:
        self._callers.add(request)
        return len(self._callers) <= _CALLERS_MAX

    def close_request(self, request: Any) -> None:
        self._callers.discard(request)
        super().close_request(request)

    def handle_error(self, _request: Any, _address: Any) -> None:
        if not isinstance(sys.exception(), OSError):  # else the caller has gone
            log.exception("the page of metrics failed")


class _Handler(BaseHTTPRequestHandler):
    server: _Server
    timeout = 10
    error_content_type, error_message_format = "text/plain", "%(message)s\n"

    def do_GET(self) -> None:
        if self.path.partition("?")[0] != "/metrics":
            self.send_error(HTTPStatus.NOT_FOUND, "see /metrics")
            return
        try:
            page = self.server.page()
        except NoFigures:
            self.send_error(HTTPStatus.SERVICE_UNAVAILABLE, "the program is starting, or hangs")
            return
        self.send_response(HTTPStatus.OK)
        self.send_header("Content-Type", _CONTENT_TYPE)
        self.send_header("Content-Length", str(len(page)))
        self.end_headers()
        self.wfile.write(page)

    def log_message(self, *_: Any) -> None:
        """Requests are not logged."""
