"""The block server process.

The replica starts it with the arguments of :func:`main`: the cluster's directory, the server's index, the durability
and the replica's pid.  The index has the form SET.INDEX to name a set of servers other than the first, which a resize
creates.
"""

import faulthandler
import signal
import socket
import sys

from qunfs.base.formatting import in_words
from qunfs.base.system_errors import is_expected
from qunfs.cluster import fork_check, load
from qunfs.host.log_file import log_to_standard_error
from qunfs.host.task_dump import dump_on_signal
from qunfs.server.blocks import process, supervisor
from qunfs.upgrade import blocks


def main(directory: str, server: str, durability: str, parent: str, wants_metrics: str = "") -> int | str:
    """Run a block server, and return the exit code or an error message.

    If ``wants_metrics`` is not empty, standard input is a socket on which the replica requests metrics.
    """
    supervisor.end_with(int(parent))
    for number in (signal.SIGINT, signal.SIGHUP):  # Signals from the terminal are meant for the replica.
        signal.signal(number, signal.SIG_IGN)
    dump_on_signal()
    faulthandler.enable()
    log_to_standard_error()
    line = socket.socket(fileno=0) if wants_metrics else None
    try:
        server_set, _, index = server.rpartition(".")
        cluster = fork_check.checked(load(directory)).require_set(int(server_set or 1))
        return process.run(cluster, int(index), durability == "sync", line=line, convert=blocks.convert)
    except Exception as error:
        if not is_expected(error):
            raise
        return f"block server {server} stops: {in_words(error)}"


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
