"""The probe of the block servers, in simulated time."""

from contextlib import nullcontext
from types import SimpleNamespace

import pytest
import trio

from qunfs import cluster
from qunfs.admin.health import probe
from qunfs.admin.health.view import ProbeResult
from qunfs.client.driver.timeouts import LinkMonitor

FAR_S = 3
"""The delay of a server that is still in its handshake when the probe begins."""


@pytest.mark.parametrize(
    ("delays", "failed", "seconds"),
    [
        pytest.param([2] * 6, [], 14, id="all-slow"),
        pytest.param([1, *[0] * 5], [], 5, id="no-time-to-clean-up"),
        pytest.param([4, *[0] * 5], [0], 5, id="liar"),
        pytest.param([FAR_S, *[0] * 5], [], 10, id="far"),
        pytest.param([99] * 6, [*range(6)], 5, id="stopped"),
    ],
)
async def test_a_block_server_is_late_only_in_comparison(
    tmp_path, monkeypatch, autojump_clock, delays, failed, seconds
):
    def replying(result):
        async def request(server, *_):
            await trio.sleep(delays[server])
            LinkMonitor().watch(restart=True)
            return result

        return request

    requests = dict.fromkeys(("put_to", "get_from", "condemn", "delete"), replying([b"block"]))
    blocks = SimpleNamespace(running=nullcontext, usage=replying(SimpleNamespace(free=1 << 30, now_ns=0)), **requests)
    blocks.unreached = lambda: [server for server, delay in enumerate(delays) if delay == FAR_S]
    monkeypatch.setattr(probe, "BlockClient", lambda *_: blocks)
    made = cluster.create(tmp_path / "c", b=1)
    assert list(await probe.probe_blocks(made, made.client(), 5)) == failed
    assert trio.current_time() == seconds


@pytest.mark.parametrize("text", [None, "0" * 64], ids=["missing", "wrong"])
async def test_the_probe_needs_the_contents_key(tmp_path, text):
    made = cluster.create(tmp_path / "c", b=0, contents="replicated")
    key = made.client_directory("client-1") / "contents.key"
    key.write_text(text) if text else key.unlink()
    await probe.run_probe(made, made.client(), 0.1, result := ProbeResult())
    assert result.key_failure
    assert result.failure, "the outage is found too"
