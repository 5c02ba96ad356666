"""qunfs: a Byzantine-fault-tolerant NFSv3 metadata service on the Query/Update protocol."""

from qunfs import native, old_names, release

__version__ = release.version()

native.install()
old_names.install()
