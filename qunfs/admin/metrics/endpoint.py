"""An HTTP server for /metrics that runs in background threads, and a builder for metrics."""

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
from qunfs.net.host_port import format_address

log = logging.getLogger("qunfs.metrics")

_CONNECTIONS_MAX: Final = 8
_CONTENT_TYPE: Final = "text/plain; version=0.0.4; charset=utf-8"

Table = Mapping[str, tuple[str, str]]
"""Map from metric name to a pair: the key of its value in the statistics, and its help text."""


class MetricsUnavailable(Exception):
    """The process has no current statistics.  The scrape fails with 503, so that Prometheus marks it as down."""


class MetricFactory:
    """A builder of metrics with a common name prefix and labels.  Names that end in ``_total`` are counters."""

    def __init__(self, prefix: str, cluster: bytes, **labels: str) -> None:
        self._prefix = prefix
        self.labels = {"filesystem": cluster[:4].hex(), **labels}

    def one(self, name: str, about: str, value: float) -> Metric:
        """Return a metric with a single sample."""
        return self._family(name, about, [({}, value)])

    def by(self, label: str, name: str, about: str, values: Mapping[Any, float]) -> Metric:
        """Return a metric with one sample for each item of ``values``, whose key is the value of ``label``."""
        return self._family(name, about, [({label: str(key)}, value) for key, value in values.items()])

    def of(self, table: Table, figures: Figures) -> Iterator[Metric]:
        """Return a metric for each entry of ``table``.  A missing value is zero, so that its first increase shows."""
        return (self.one(name, about, figures.get(key, 0)) for name, (key, about) in table.items())

    def _family(self, name: str, about: str, samples: list[tuple[dict[str, str], float]]) -> Metric:
        name = f"{self._prefix}_{name}"
        family = Metric(name.removesuffix("_total"), about, "counter" if name.endswith("_total") else "gauge")
        for labels, value in samples:
            family.add_sample(name, self.labels | labels, float(value))
        return family


def serve(host: str, port: int, collect: Callable[[], Iterable[Metric]]) -> bool:
    """Serve /metrics in a background thread.  If listening fails, log a warning and return False."""
    try:
        server = _Server(host, port, collect)
    except (OSError, UnicodeError) as error:
        why = getattr(error, "strerror", None) or error
        where = format_address(host, port)
        log.warning("no metrics: cannot listen on %s (%s); restart with another address for them", where, why)
        return False
    # Block signals in the new thread, because they must interrupt the main thread.
    before = signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
    try:
        threading.Thread(target=server.serve_forever, args=(None,), name="metrics", daemon=True).start()
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, before)
    log.info("metrics at http://%s/metrics", format_address(host, server.server_address[1]))
    return True


class _Server(socketserver.ThreadingTCPServer):
    """The metrics HTTP server.  Unlike prometheus-client's, it limits its threads and closes idle connections."""

    allow_reuse_address = daemon_threads = True

    def __init__(self, host: str, port: int, collect: Callable[[], Iterable[Metric]]) -> None:
        self.address_family = socket.AF_INET6 if ":" in host else socket.AF_INET
        super().__init__((host, port), _Handler)
        self._collect = collect
        self._collecting = threading.Lock()
        self._connections: set[object] = set()
        self._registry = CollectorRegistry()
        self._registry.register(self)
        ProcessCollector(registry=self._registry)

    def collect(self) -> Iterable[Metric]:
        with self._collecting:
            return list(self._collect())

    def page(self) -> bytes:
        return generate_latest(self._registry)

    def verify_request(self, request: Any, _address: Any) -> bool:
        self._connections.add(request)
        return len(self._connections) <= _CONNECTIONS_MAX

    def close_request(self, request: Any) -> None:
        self._connections.discard(request)
        super().close_request(request)

    def handle_error(self, _request: Any, _address: Any) -> None:
        if not isinstance(sys.exception(), OSError):  # An OSError only means that the client has disconnected.
            log.exception("serving /metrics failed")


class _Handler(BaseHTTPRequestHandler):
    server: _Server
    timeout = 10
    error_content_type = "text/plain"
    error_message_format = "%(message)s\n"

    def do_GET(self) -> None:
        if self.path.partition("?")[0] != "/metrics":
            self.send_error(HTTPStatus.NOT_FOUND, "see /metrics")
            return
        try:
            page = self.server.page()
        except MetricsUnavailable:
            self.send_error(HTTPStatus.SERVICE_UNAVAILABLE, "the program is starting, or hangs")
            return
        self.send_response(HTTPStatus.OK)
        self.send_header("Content-Type", _CONTENT_TYPE)
        self.send_header("Content-Length", str(len(page)))
        self.end_headers()
        self.wfile.write(page)

    def log_message(self, *_: Any) -> None:
        """Suppress the logging of requests."""
