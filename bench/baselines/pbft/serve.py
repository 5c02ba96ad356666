"""Run one PBFT replica: ``python -m qunfs.bench.baselines.pbft.serve DIR --server I``."""

import argparse
import logging
import sys
from pathlib import Path

from qunfs.base import records
from qunfs.bench.baselines.pbft import service
from qunfs.bench.baselines.pbft.core.tuning import Tuning
from qunfs.cli.main import plain_errors
from qunfs.cluster import load
from qunfs.host import processes


def main() -> int:
    """Run the replica, and return the exit code: 0 after SIGTERM or SIGINT, or 1 if it failed to start or to run."""
    parser = argparse.ArgumentParser(prog="python -m qunfs.bench.baselines.pbft.serve", description=__doc__)
    parser.add_argument("directory", type=Path, help="the cluster's directory")
    parser.add_argument("--server", type=int, required=True, help="number of the replica, from 0")
    parser.add_argument("--durability", choices=("sync", "async"), default="async")
    # A decoder would bypass the compiled constructor, and leave the missing fields at zero.
    parser.add_argument("--tuning", type=lambda text: Tuning(**records.load(dict, text)), default="{}", metavar="JSON")
    options = parser.parse_args()
    logging.basicConfig(level=logging.INFO, format="%(message)s")
    processes.raise_descriptor_limit()
    with plain_errors("qunfs", 1):
        cluster = load(options.directory)
        cluster.data_directory(options.server)  # This raises an error if the cluster has no such server.
        with processes.registered(cluster, options.server):
            return service.run(cluster.directory, options.server, options.durability, options.tuning)


if __name__ == "__main__":
    sys.exit(main())
