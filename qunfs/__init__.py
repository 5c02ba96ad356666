"""qunfs: a Byzantine-fault-tolerant NFSv3 metadata service on the Query/Update protocol."""

from qunfs import native, old_names

__version__ = "0.1.0"

native.install()
old_names.install()
