"""The exports change while clients are connected."""

import pytest

from tests.nfsd.in_process import OPEN, exports_of, site
from tests.support.nfs_caller import DENIED, ok, result_in
from tests.support.nfs_tcp import held, listening, until

pytestmark = [pytest.mark.full, pytest.mark.waiting_clock]


__all__ = ["site"]


async def test_a_client_is_removed_and_added_again_while_another_stays_connected(site):
    both = "/ -insecure 127.0.0.1 127.0.0.2"
    exports = exports_of(both)
    async with listening(site.start(exports=exports)) as connect:
        staying = await connect()
        leaving = await connect("127.0.0.2")
        top = ok(await leaving.call("mnt", b"/")).handle

        exports.update(exports_of("/ 127.0.0.1(insecure)").given)
        assert not await leaving.is_served()
        refused = await connect("127.0.0.2")
        await refused.ask("getattr", top)
        assert (await refused.reply())[4:] == DENIED

        exports.update(exports_of(both).given)
        assert not await refused.is_served()
        for link in (staying, await connect("127.0.0.2")):
            ok(await link.call("getattr", top))


async def test_handles_work_only_while_their_path_is_exported_to_the_caller(site):
    exports = exports_of(OPEN)
    nfs = site.start(exports=exports)
    await nfs.folder(top := await nfs.top())
    exports.update(exports_of("/d localhost").given)
    inner = await nfs.top(b"/d")
    assert [(await nfs.getattr(handle)).status for handle in (top, inner)] == ["STALE", "OK"]
    exports.update(exports_of(OPEN, "/d 127.0.0.2").given)
    assert [(await nfs.getattr(handle)).status for handle in (top, inner)] == ["OK", "ACCES"]


async def test_a_call_in_progress_outlives_its_export(site):
    exports = exports_of(OPEN)
    nfs = site.start(exports=exports)
    top = await nfs.top()
    hooks = nfs.server.core.before_update
    async with listening(nfs) as connect:
        link = await connect()
        resume = held(hooks)
        await link.ask("mkdir", top, b"d")
        await until(lambda: not hooks)
        exports.update(exports_of("/other localhost").given)
        resume.set()
        ok(result_in(await link.reply(), "mkdir"))
