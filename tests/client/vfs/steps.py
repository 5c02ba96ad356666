"""Steps that several tests of the file layer share."""

from tests.support.file_layers import ALICE, SUPERUSER


async def at_replicas(one, obj):
    return (await one.service.getattr(SUPERUSER, obj)).obj_attributes


async def written(one, data=b"0123456789", who=ALICE, mode=0o666):
    """A new file, and a handle by which it was written and nothing more."""
    obj = await one.create(mode=mode)
    handle = await one.open(obj, who=who)
    assert await one.io.write(handle, 0, data) == len(data)
    return obj, handle
