"""In-process file layers without a kernel cache, as the NFS server uses them."""

from functools import partial

import pytest

from tests.support.file_layers import blocks, mount

__all__ = ["blocks", "mount"]


@pytest.fixture(params=["local", "replicated"])
def start(request, mount):
    """A function that creates a file layer, with local or replicated contents.

    Pass the ``store`` of an earlier layer to simulate its restart.
    """
    return partial(mount, replicated=request.param == "replicated", has_kernel=False)
