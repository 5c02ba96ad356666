"""The jobs that ``compare --job`` can name."""

from collections.abc import Mapping
from typing import Final

JOBS: Final[Mapping[str, str]] = {
    "postmark": "qunfs.bench.jobs.postmark:PostMark",
    "postmark-direct": "qunfs.bench.jobs.direct_postmark:DirectPostMark",
    "resize": "qunfs.bench.jobs.resize:Resize",
    "scale": "qunfs.bench.jobs.scale:Scale",
    "snapshot": "qunfs.bench.jobs.snapshot:Snapshot",
    "soak": "qunfs.bench.jobs.soak:Soak",
}
"""Map from a name to "module:Class".  A module is imported only when its job is used."""
