"""Phrases that identify a cause where only a string can be passed: in a stored record, a log or a progress line.

Other processes, which may be of another release, search for these phrases.  So keep them as they are.  The rest of a
message that contains one is free to change.
"""

from typing import Final

# Why a maintenance job has failed.  Every client can read the job's record, so that gives no cause but one of these.
FEW_BLOCK_SERVERS: Final = "too few block servers answer"
FEW_REPLICAS: Final = "too few replicas"
FILES_UNREADABLE: Final = "files cannot be read in full"
SNAPSHOTS_UNREADABLE: Final = "snapshots cannot be read in full"
FEW_COPIES: Final = "blocks have too few copies"
OTHER_CONFIG: Final = "replicas use another version of cluster.toml"
OF_JOBS: Final = (FEW_BLOCK_SERVERS, FEW_REPLICAS, FILES_UNREADABLE, SNAPSHOTS_UNREADABLE, FEW_COPIES, OTHER_CONFIG)

# What a process tells the one that has started it.
MOUNT_REFUSED: Final = "cannot be mounted"

WAITING: Final = "waiting: "
"""The start of a progress line that is shown at once."""
