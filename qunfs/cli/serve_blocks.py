"""The process of one block server.  Replicas start it, with directory, server, durability and their own number."""

import signal
import socket
import sys

from qunfs import cluster
from qunfs.block_server import process, supervisor
from qunfs.cli.output import log_to_standard_error
from qunfs.cli.task_dump import dump_on_signal
from qunfs.cluster import taken
from qunfs.protocol.model.errors import LocalError


def main(directory: str, server: str, durability: str, parent: str, asked: str = "") -> int | str:
    """The exit code, or what went wrong.  ``asked``: its figures are asked for on standard input."""
    supervisor.end_with(int(parent))
    for number in (signal.SIGINT, signal.SIGHUP):  # a terminal means the replica
        signal.signal(number, signal.SIG_IGN)
    dump_on_signal()
    log_to_standard_error()
    line = socket.socket(fileno=0) if asked else None
    try:
        return process.run(taken.take(cluster.load(directory)), int(server), durability == "sync", line=line)
    except LocalError as error:
        return f"block server {server} stops: {error}"


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
