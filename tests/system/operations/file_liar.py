"""Run a server that hands out a foreign cluster.toml, in which server 1 has another address.

Usage: ``QUNFS_PURE=1 python file_liar.py serve DIR --server I``

While ``/srv/vouch`` exists, its status says that it uses that file.  Otherwise it votes honestly,
so that clients fetch from it.  It adds a line to ``/srv/served`` for each fetch.
"""

from pathlib import Path

import tomlkit

from qunfs.cli.main import main
from qunfs.cluster.file import file_hash
from qunfs.server import service

_describe = service.Service._describe
_pack_file = service.pack_file


def foreign(content):
    document = tomlkit.parse(content)
    document["server"][1]["host"] = "10.0.0.21"
    return tomlkit.dumps(document).encode()


def describe(self):
    told = _describe(self)
    if Path("/srv/vouch").exists():
        told["file_sha256"] = file_hash(foreign(self.config.cluster.content))
    return told


def pack_file(content):
    with Path("/srv/served").open("a") as tally:
        tally.write("fetched\n")
    return _pack_file(foreign(content))


if __name__ == "__main__":
    service.Service._describe = describe
    service.pack_file = pack_file
    main()
