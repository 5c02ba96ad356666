"""A dump with replicated contents goes into no cluster that could never read them."""

import io
from pathlib import Path

import pytest
import typer

from qunfs import cluster
from qunfs.cli.load import load as load_command
from qunfs.maintenance.dump.loading import Load, verify
from qunfs.nfs.types import sattr3
from qunfs.objects.ids import ROOT
from qunfs.protocol.model.errors import LocalError
from tests.support import dumps
from tests.support.damage import CheckedNamespace, N
from tests.support.dumps import OK, new_core, quiet, tree_of
from tests.support.local_qu import START_NS
from tests.support.metadata import ROOT_USER

pytestmark = [pytest.mark.full, pytest.mark.waiting_clock]


RIGHT = b"r" * 16
WRONG = b"w" * 16
STORED = Path(__file__).with_name("dump-8a0763b.jsonl")


async def dump(bench: CheckedNamespace, key: bytes | None) -> bytes:
    return (await dumps.dump(bench, key_fingerprint=key))[0]


async def replicate(bench: CheckedNamespace) -> None:
    file = await bench.make(ROOT, b"file")
    assert (await bench.service.commit(ROOT_USER, file, sattr3(size=5), None, b"\0" + b"n" * 32, START_NS)).status is OK


async def test_another_key_is_refused_at_the_first_line(bench: CheckedNamespace) -> None:
    await replicate(bench)
    first = (await dump(bench, RIGHT)).splitlines(keepends=True)[0]
    core = new_core()
    with pytest.raises(LocalError, match="another contents key"):
        verify([first], WRONG)
    with pytest.RaisesGroup(pytest.RaisesExc(LocalError, match="another contents key")):
        await Load(core, N, quiet, key_fingerprint=WRONG).run(io.BytesIO(first))
    assert tree_of(core) == tree_of(new_core())


@pytest.mark.parametrize(("dumped", "loaded"), [(RIGHT, RIGHT), (RIGHT, None), (None, WRONG)])
async def test_the_same_key_or_none_on_one_side_loads(
    bench: CheckedNamespace, dumped: bytes | None, loaded: bytes | None
) -> None:
    await replicate(bench)
    load = Load(new_core(), N, quiet, key_fingerprint=loaded)
    await load.run(io.BytesIO(await dump(bench, dumped)))
    assert (load.replicated, load.names_key) == (1, dumped is not None)


async def test_a_stored_dump_with_a_key_loads() -> None:
    end = await Load(new_core(), N, quiet, key_fingerprint=RIGHT).run(io.BytesIO(STORED.read_bytes()))
    assert end.files == 1


def test_the_command_refuses_before_it_asks_any_replica(tmp_path: Path, capfd: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(typer.Exit):
        load_command(str(STORED), cluster.create(tmp_path, b=0, clients=1, contents="replicated").directory, wait=1)
    assert "another contents key" in capfd.readouterr().err


async def test_a_dump_without_blocks_needs_no_key(bench: CheckedNamespace) -> None:
    await bench.service.symlink(ROOT_USER, ROOT, b"link", sattr3(), b"target")
    assert b"key_fingerprint" not in await dump(bench, RIGHT)
