"""Put liars in the place of a server of the last set.

Usage: ``python -m tests.system.operations.resize_liar DIR SERVER KIND BLOCK_KIND TALLY``

The file TALLY grows with each block that the liar is given or asked for.
"""

import sys
from pathlib import Path

from qunfs.cluster import load
from qunfs.host import processes
from qunfs.server.blocks.supervisor import block_pid
from tests.support.programs import eventually


def main(directory, number, kind, block_kind, tally):
    cluster = load(Path(directory)).sets()[-1]
    server = int(number)
    processes.stop(cluster, [server])
    processes.start_and_wait(cluster, [server], ["--kind", kind], module="qunfs.bench.adversary.malevolent")
    Path(tally).touch()
    words = ["-m", "qunfs.bench.adversary.lying_blocks", directory, "--server", number, "--kind", block_kind]
    variables = {processes.SERVER_SET: str(cluster.server_set)}
    with processes.server_log(cluster, server).open("ab") as log:
        pid = processes.detached([sys.executable, *words, "--while", tally], log, variables=variables)
    eventually(lambda: block_pid(cluster, server) == pid)
    print(pid)


if __name__ == "__main__":
    main(*sys.argv[1:])
