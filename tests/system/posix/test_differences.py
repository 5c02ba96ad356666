"""The lists of differences name tests that exist."""

import importlib

import pytest

from tests.system.posix.differences import DIFFERENCES
from tests.system.posix.nfs_differences import NFS_DIFFERENCES, NFS_UNCERTAIN

pytestmark = pytest.mark.full


def test_what_is_listed_exists():
    for difference in DIFFERENCES + NFS_DIFFERENCES + NFS_UNCERTAIN:
        assert difference.tests, difference.here
        for file, test in difference.tests:
            module = importlib.import_module(f"tests.system.posix.test_{file}")
            assert hasattr(module, f"test_{test.partition('[')[0]}"), (file, test)
