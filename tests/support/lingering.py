"""``python -m tests.support.lingering qunfs mount ...``: a mount whose gathered updates stay until somebody needs them.

So a test need not hit the 30 ms in which they are unsent.  The mount also queues again right after a recall or a
reader, and publishes its counters often.  It needs QUNFS_PURE=1, since compiled code has its constants built in.
"""

import math
import os
import sys
from contextlib import nullcontext
from unittest.mock import patch

from qunfs.cli.main import main
from qunfs.protocol.model.operation import AGO_MAX_NS

AGO_MAX = "TEST_AGO_MAX_NS"
"""In the environment, so that a test need not keep a file open for a minute."""
FAR = "TEST_FAR"
"""In the environment: the mount takes its replicas for distant ones."""
OBSERVES = "TEST_OBSERVES"
"""In the environment: the mount shows what the replicas have, and asks no holder for its queue."""

if __name__ == "__main__":
    del sys.argv[0]  # the word "qunfs" follows, by which ``qunfs umount`` of earlier releases finds the process
    with (
        patch("qunfs.client.delegation.write_back_sender.WRITE_BACK_DELAY_S", 3600.0),
        patch(
            "qunfs.client.delegation.write_back_sender.DRAIN_S", 3600.0
        ),  # or a busy machine's slow chains would stop the gathering
        patch("qunfs.client.vfs.write_back.DRAIN_S", 3600.0),
        patch("qunfs.client.vfs.layer.COMMIT_EVERY_S", math.inf),
        patch("qunfs.client.delegation.lease_lifecycle.PAUSE_FIRST_S", 0.0),
        patch("qunfs.client.delegation.lease_lifecycle.UPDATES_BEFORE", 1),
        patch.multiple("qunfs.client.delegation.lease_lifecycle", THROUGH_FIRST=1, THROUGH_MAX=1),
        patch("qunfs.daemons.client_process.RECORD_SECONDS", 0.1),
        patch("qunfs.protocol.model.operation.AGO_MAX_NS", int(os.environ.get(AGO_MAX, AGO_MAX_NS))),
        patch("qunfs.fuse_client.directory_pages.FAR_S", 0.0) if FAR in os.environ else nullcontext(),
        patch("qunfs.protocol.client.query.not_covered", lambda *_: []) if OBSERVES in os.environ else nullcontext(),
    ):
        main()
