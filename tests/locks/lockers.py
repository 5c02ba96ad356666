"""In-process lock clients with file layers, on an in-memory namespace and trio's clock."""

import errno

import pytest

from qunfs.locks.claims import ClaimClient
from qunfs.locks.ranges import END, Kind, Lock
from tests.support.file_layers import ALICE, SUPERUSER

TRIP_S = 0.001


def lock(obj, owner=1, start=0, end=END, *, shared=False, kind=Kind.RECORD):
    return Lock(obj, owner, start, end, not shared, kind, pid=owner)


async def fails(awaitable, number=errno.EIO):
    with pytest.raises(OSError) as raised:  # noqa: PT011
        await awaitable
    assert raised.value.errno == number


async def claims_on(site, obj):
    return (await ClaimClient(site.core, site.core.client).look_at([obj], ALICE))[0].claims


async def revoke(site, obj):
    for claim in await claims_on(site, obj):
        await ClaimClient(site.core, site.core.client).revoke(obj, claim, SUPERUSER)
