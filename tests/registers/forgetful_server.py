"""A replica process that copies no registers: ``python -m tests.registers.forgetful_server DIR --server I``."""

import os
import sys

os.environ["QUNFS_PURE"] = "1"  # compiled code has no functions to exchange

from qunfs.daemons.serve_process import read_back, run_replica
from qunfs.server.registers import RegisterService

if __name__ == "__main__":
    RegisterService.adopt = lambda *_: 0
    sys.exit(run_replica(read_back(sys.argv[1:])))
