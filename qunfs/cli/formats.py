"""The wire and storage format versions that ``qunfs --version`` prints.  See docs/reference/formats.md."""

from qunfs.client.blocks import tree
from qunfs.client.vfs import journal as mount_journal
from qunfs.cluster import file as cluster_file
from qunfs.maintenance.dump import lines as dump
from qunfs.maintenance.snapshots import catalog
from qunfs.net import handshake
from qunfs.nfsd.locks import monitor_list
from qunfs.protocol.model.protocol_numbers import OLDEST, PROTOCOL
from qunfs.protocol.store import versions
from qunfs.registers import table as registers
from qunfs.server import checksums
from qunfs.server import write_ahead_log as replica_log
from qunfs.server.blocks import folder as blocks
from qunfs.upgrade.objects import OLDER_FORMATS


def formats() -> dict[str, str]:
    """Return a map from each kind of data to the format identifier that this release writes."""
    older = ", ".join(map(str, range(OLDEST, PROTOCOL)))
    return {
        "wire": _text(handshake.GREETING) + (f" (also speaks {older})" if older else ""),
        "replica data": f"{_text(versions.FORMAT)} (takes over {', '.join(map(_text, OLDER_FORMATS))})",
        "replica rows": checksums.FORMAT,
        "replica log": _text(replica_log.MAGIC),
        "registers": _text(registers.FORMAT),
        "blocks": blocks.FORMAT,
        "trees": tree.FORMAT,
        "unsent updates": _text(mount_journal.FORMAT),
        "lock holders": str(monitor_list.FORMAT),
        "cluster.toml": f"{cluster_file.FORMAT} ({cluster_file.FORMAT_REPLICATED} with replicated contents)",
        "dump": dump.FORMAT,
        "snapshots": catalog.FORMAT,
    }


def _text(mark: bytes) -> str:
    return mark.decode().strip()
