"""The program of every client process.  :mod:`qunfs.bench.measure.clients` starts and controls it.

Its standard input is a socket to the parent.  The first message is an *opener*: a job's async context manager with its
arguments, which connects and yields a load.  Each further message is an async function to call with that load, usually
``run_loops``.
"""

import sys

import trio

from qunfs.base import garbage_collection
from qunfs.base.exception_groups import main_error
from qunfs.bench.measure.client_loop import parent
from qunfs.protocol.model.errors import QunfsError


async def _serve() -> None:
    async with parent().recv()() as load:
        garbage_collection.collect_rarely()  # As a mount does.
        parent().send(("result", None))
        while True:
            await trio.lowlevel.wait_readable(parent().fileno())
            try:
                function, arguments = parent().recv()
            except EOFError:
                return
            parent().send(("result", await function(load, *arguments)))


def main() -> int:
    """Serve the parent until it hangs up, and return the exit code.  Only a bug ends in a traceback."""
    try:
        trio.run(_serve)
    except Exception as error:
        if not isinstance(cause := main_error(error), QunfsError | OSError):
            raise cause from None  # The parent quotes the log's last line, which for a group says nothing.
        parent().send(("error", str(cause)))
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
