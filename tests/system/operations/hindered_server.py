"""Run a replica that is hindered for as long as a file exists in the folder ``$HINDRANCES``.

While ``cut`` exists, it cannot connect to the TCP ports that this file names.  While ``slow`` exists, its rebuild makes
no progress.  Usage: ``python -m tests.system.operations.hindered_server serve DIR ...``, without compiled code.
"""

import errno
import os
import socket
from contextlib import suppress
from pathlib import Path

from qunfs.cli.main import main
from qunfs.protocol.replica.replica_rebuild import Rebuild

FOLDER = Path(os.environ["HINDRANCES"])
_connect_ex = socket.socket.connect_ex
_go_on = Rebuild.go_on


def connect_ex(self, address):
    with suppress(FileNotFoundError):
        if str(address[1]) in (FOLDER / "cut").read_text().split():
            return errno.ENETUNREACH
    return _connect_ex(self, address)


def go_on(self, *arguments):
    if not (FOLDER / "slow").exists():
        _go_on(self, *arguments)


if __name__ == "__main__":
    socket.socket.connect_ex = connect_ex
    Rebuild.go_on = go_on
    main()
