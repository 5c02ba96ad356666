"""A helper that runs one update method."""

from qunfs.nfs.calls import parse_answer
from qunfs.objects.ids import type_of
from qunfs.protocol.model.call import Call
from qunfs.protocol.model.operation import Credentials
from qunfs.protocol.model.packing import pack
from tests.support.metadata import MetadataClient

SUPERUSER = Credentials(0, 0)
OWNER = Credentials(1000, 1000)


async def update(house: MetadataClient, method: str, argument: object, *objects: int, cred: Credentials = SUPERUSER):
    named = tuple((obj, type_of(obj)) for obj in set(objects))
    return parse_answer(await house.core.update(Call(method, named, pack(argument), cred, home=objects[0])))
