"""File layers in this process, as the NFS server has them: without a kernel."""

from functools import partial

import pytest

from tests.contents.conftest import blocks, mount

__all__ = ["blocks", "mount"]


@pytest.fixture(params=["local", "replicated"])
def start(request, mount):
    """Makes a file layer with either kind of contents; with the ``store`` of another, that one's successor."""
    return partial(mount, replicated=request.param == "replicated", has_kernel=False)
