"""Queries in the outdated protocols that a client of the previous release may use get that release's results."""

from dataclasses import replace

import pytest

from qunfs.nfs.calls import parse_answer, query_call
from qunfs.nfs.types import nfsstat3, sattr3
from qunfs.objects.ids import ROOT
from qunfs.protocol.model.limits import DEFAULT_LIMITS
from tests.support import local_qu
from tests.support.acls import DEFAULT, SHARED, setfacl
from tests.support.metadata import ROOT_USER, MetadataClient, house

__all__ = ["house"]

HASH = b"\0" + b"n" * 32


def ask_in(protocol, monkeypatch):
    monkeypatch.setattr(local_qu, "DEFAULT_LIMITS", replace(DEFAULT_LIMITS, protocol=protocol))


@pytest.mark.parametrize(("protocol", "result"), [(12, None), (13, None), (14, HASH), (15, (HASH, False))])
async def test_an_outdated_getattr_has_its_old_result(house: MetadataClient, monkeypatch, protocol, result) -> None:
    file = await house.make(ROOT, b"f", ROOT_USER, 0o644)
    await house.service.commit(ROOT_USER, file, sattr3(size=5), b"", HASH, local_qu.START_NS)
    ask_in(protocol, monkeypatch)
    (answer,) = await house.core.query(query_call(ROOT_USER, "attr.getattr", file))
    assert parse_answer(answer.value).result == result


async def test_an_outdated_query_shows_no_acl(house: MetadataClient, monkeypatch) -> None:
    await setfacl(house.service, ROOT, SHARED, DEFAULT)
    ask_in(13, monkeypatch)
    assert not (await house.service.listxattr(ROOT_USER, ROOT)).names
    assert (await house.service.getxattr(ROOT_USER, ROOT, DEFAULT)).status is nfsstat3.NFS3ERR_NOTSUPP
    ask_in(14, monkeypatch)
    assert list((await house.service.listxattr(ROOT_USER, ROOT)).names) == [DEFAULT]
