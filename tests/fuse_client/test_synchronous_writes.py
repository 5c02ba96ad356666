"""A write with O_SYNC or O_DSYNC counts as fsync, also where it bypasses the kernel's pages and no fsync follows."""

import os

import pytest

from tests.support import libc
from tests.support.write_back_cluster import running_site

pytestmark = pytest.mark.full


@pytest.fixture(scope="module", params=["local", "replicated"])
def mounts(request):
    with running_site(clients=2, b=0, contents=request.param) as site:
        yield site.mount("writeback", lingers=True), site.observer()


@pytest.mark.parametrize("appends", [0, os.O_APPEND], ids=["plain", "append"])
@pytest.mark.parametrize(
    ("of_open", "of_write"), [(os.O_SYNC, 0), (os.O_DSYNC, 0), (0, libc.RWF_DSYNC)], ids=["sync", "dsync", "rwf_dsync"]
)
def test_the_replicas_have_it_when_it_returns(mounts, appends, of_open, of_write):
    writer, other = mounts
    path = writer.delegated() / "f"
    with os.fdopen(os.open(path, os.O_WRONLY | os.O_CREAT | appends | of_open), "wb", buffering=0) as file:
        libc.pwritev2(file.fileno(), [b"12345"], 0, of_write)
        assert not writer.unsent()
        assert other.view(path).stat().st_size == 5
