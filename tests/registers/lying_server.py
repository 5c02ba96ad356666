"""A replica process that lies about registers: ``python -m tests.registers.lying_server DIR --server I``."""

import os
import sys
from random import Random

os.environ["QUNFS_PURE"] = "1"  # compiled code has no functions to exchange

from qunfs.daemons.serve_process import read_back, run_replica
from qunfs.registers.messages import LIST, Page, pack_page
from qunfs.server.registers import RegisterService
from tests.support.register_liars import Liars

LIARS = Liars(Random(1), "by request")


def take(_service, connection, payload, _now, _wall_ns):
    if payload[0] == LIST:
        connection.send(pack_page(Page(payload[1:], [], True, True)))
        return
    for reply in LIARS.replies(connection.peer.index, payload):
        connection.send(reply)


if __name__ == "__main__":
    RegisterService.take = take
    sys.exit(run_replica(read_back(sys.argv[1:])))
