"""Put a lying block server in the place of a running one."""

import contextlib
import os
import signal
import subprocess
import time
from collections.abc import Iterator

from qunfs.base.own_code import python_command
from qunfs.cluster import Cluster
from qunfs.host import processes
from qunfs.protocol.model.errors import LocalError
from qunfs.server.blocks.supervisor import block_pid


@contextlib.contextmanager
def lying(cluster: Cluster, server: int, kind: str) -> Iterator[int]:
    """Run a lying block server in place of the honest one for the ``with`` block, and yield its process id."""
    arguments = [str(cluster.directory), "--server", str(server), "--kind", kind]
    env = {**os.environ, processes.SERVER_SET: str(cluster.server_set)}
    with subprocess.Popen(
        python_command("qunfs.bench.adversary.lying_blocks", *arguments), stdin=subprocess.DEVNULL, env=env
    ) as child:
        try:
            end = time.monotonic() + processes.START_SECONDS_MAX
            while (pid := block_pid(cluster, server)) != child.pid:
                if child.poll() is not None or time.monotonic() > end:
                    raise LocalError(f"the liar did not take the place of block server {server}")
                if pid is not None:  # An honest server may have started after the liar checked for one.
                    processes.send_signal(pid, signal.SIGKILL)
                time.sleep(processes.POLL_SECONDS)
            yield child.pid
        finally:
            child.kill()
