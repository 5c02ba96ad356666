"""System calls that race."""

import errno
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor


def at_once(bodies: list[Callable[[], object]]) -> list[object]:
    """Start all at the same moment; what each gives, or the errno that it fails with."""
    start = threading.Barrier(len(bodies))

    def run(body: Callable[[], object]) -> object:
        start.wait()
        try:
            return body()
        except OSError as error:
            return errno.errorcode[error.errno or 0]

    with ThreadPoolExecutor(len(bodies)) as pool:
        return list(pool.map(run, bodies))
