"""A helper to make system calls race in threads."""

import errno
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor


def at_once(bodies: list[Callable[[], object]]) -> list[object]:
    """Run the functions in threads that start together.  Return each result, or the errno name of an ``OSError``."""
    start = threading.Barrier(len(bodies))

    def run(body: Callable[[], object]) -> object:
        start.wait()
        try:
            return body()
        except OSError as error:
            return errno.errorcode[error.errno or 0]

    with ThreadPoolExecutor(len(bodies)) as pool:
        return list(pool.map(run, bodies))
