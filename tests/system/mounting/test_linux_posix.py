"""The suite of tests/system/posix, in a guest that has mounted ``qunfs nfs``."""

import os
import re
from pathlib import Path

import pytest

from tests.support.guest import TIMEOUT_S, booted, require
from tests.support.nfs_cluster import serving
from tests.system.guest_python import interpreter, pack_posix_suite
from tests.system.mounting.guest_relay import Relay

pytestmark = pytest.mark.long


OPTIONS = "nolock,actimeo=3600"
"""The client keeps what replies have told it, so a wrong one shows; and nothing depends on the machine's speed."""
CHOSEN = os.environ.get("QUNFS_TEST_POSIX", "--ignore=test_xattr.py --ignore=test_renameat2.py")
"""Arguments for pytest in the guest; "." is all.  Hardly any call of those two files reaches a server."""


def test_only_what_is_listed_differs(tmp_path: Path) -> None:
    require()
    suite = tmp_path / "suite"
    command = pack_posix_suite(suite)
    with (
        booted([*interpreter(), suite, "id", "sleep", "true"]) as guest,
        serving(tmp_path, durability="async") as site,
        Relay(guest.listen(), site.port) as relay,
    ):
        guest.mount(relay.port, options=OPTIONS)
        said = guest.run(f"{command} {CHOSEN}", 4 * TIMEOUT_S)
    print(said)
    assert re.search(r"^\d+ passed", said, re.MULTILINE)
    assert "skipped" not in said
