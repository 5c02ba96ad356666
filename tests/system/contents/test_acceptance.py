"""Six servers and real mounts: working together, liars, kills and secrecy.  QUNFS_FULL=1 gives the full sizes."""

import contextlib
import errno
import json
import os
import random
import shutil
import subprocess
import sys
import time

import pytest
import trio

from qunfs.bench.jobs import postmark_program
from qunfs.client.blocks.client import BlockClient
from qunfs.client.blocks.encryption import ContentsCipher
from qunfs.host import mounts
from qunfs.net.blocks.names import BLOCK_BYTES, name_of
from qunfs.server.blocks.supervisor import require_running
from tests.support.block_liars import lying
from tests.support.clusters import forget_proofs
from tests.support.guest_tree import digests
from tests.support.postmark_counts import expected_counts
from tests.support.programs import eventually, needs
from tests.support.replicated_cluster import FULL, kill, run, running, start, status
from tests.support.syscalls import refused
from tests.system.contents import writer

pytestmark = pytest.mark.full


FILES, TRANSACTIONS, ROUNDS_OF_KILLS = (10_000, 2000, 8) if FULL else (100, 50, 1)
GIT = ("git", "-c", "user.name=A", "-c", "user.email=a@example.org", "-c", "maintenance.auto=false")


@pytest.fixture(scope="module")
def machines():
    with running(1) as made:
        yield made


@pytest.fixture(scope="module")
def desk(machines):
    return machines.mount(0)


def source(number):
    return f'#include <stdio.h>\nint main(void) {{ return printf("{number}") < 0; }}\n'


@pytest.mark.skipif(not all(map(shutil.which, ["git", "make", "cc"])), reason="needs git, make and cc")
def test_two_clients_work_together_and_one_is_lost(machines, desk, tmp_path):
    origin = tmp_path / "origin"
    laptop = machines.mount(3)
    run(*GIT, "init", "--template=", origin)
    (origin / "say.c").write_text(source(0))
    (origin / "picture").write_bytes(os.urandom(3 * BLOCK_BYTES))
    run(*GIT, "add", ".", cwd=origin)
    run(*GIT, "commit", "-m", "first", cwd=origin)
    editor = laptop / "work"
    builder = desk / "work"
    run(*GIT, "clone", "--template=", origin, editor)
    for number in [1, 2, 3000, 4] * 10 if FULL else [1, 3000]:
        (editor / "say.c").write_text(source(number))
        run("diff", "-r", editor, builder)
        run("make", "say", cwd=builder)
        assert run(editor / "say") == b"%d" % number
        run(*GIT, "commit", "-am", "next", cwd=builder)
        run("diff", "-r", editor, builder)
        editor, builder = builder, editor
    expected = digests(laptop / "work")
    last = os.urandom(5 * BLOCK_BYTES)
    (laptop / "last").write_bytes(last)
    machines.end(laptop)
    mounts.detach(laptop)
    shutil.rmtree(machines.cluster.client_directory(machines.name(3)))
    with machines.mounted(1) as new:
        assert (digests(new / "work"), (new / "last").read_bytes()) == (expected, last)
        run(*GIT, "fsck", "--full", cwd=new / "work")


def test_no_server_holds_a_byte_in_clear(machines, desk):
    def stored():
        folders = map(machines.cluster.blocks_directory, range(machines.cluster.n))
        return b"".join(path.read_bytes() for folder in folders for path in folder.rglob("*") if path.is_file())

    text = b"attack at dawn"
    for times in (1, 100, 50_000):
        (desk / f"plan-{times}").write_bytes(text * times)
    found = stored()
    assert found.count(ContentsCipher(machines.cluster.contents_key()).seal(text)) >= 3, (
        "the search looks in the right place"
    )
    assert found.count(text[:8]) == 0


def many_blocks(dice):
    return b"".join(dice.randbytes(8).ljust(BLOCK_BYTES, b"\0") for _ in range(60))


async def forge(machines, texts):
    """Offer every server garbage under the names that these texts have, or are going to have."""
    seal = ContentsCipher(machines.cluster.contents_key())
    forger = BlockClient(machines.cluster, machines.name(2))
    async with forger.running():
        for server in range(machines.cluster.n):
            for text in texts:
                with contextlib.suppress(OSError):  # a liar takes it
                    await forger.put_to(server, {name_of(seal.seal(text)): seal.seal(b"garbage")})
        with refused(errno.EINVAL):
            await forger.put({name_of(seal.seal(texts[0])): b"garbage"})


@pytest.mark.long
@pytest.mark.skipif(not shutil.which("postmark"), reason="needs postmark: run scripts/setup --for-tests")
@pytest.mark.parametrize(
    ("liar", "kind", "evidence"),
    [(1, "wrong", "wrong-block"), (2, "old", "wrong-block"), (4, "none", "missing-blocks")],
)
def test_liars_change_nothing_and_are_named(machines, desk, tmp_path, liar, kind, evidence):
    dice = random.Random(kind)
    tree = tmp_path / "tree"
    texts = [dice.randbytes(dice.randrange(9000) if (n + 1) % 100 else 600_000) + b"." for n in range(FILES)]
    for number, text in enumerate(texts):
        (tree / f"d{number // 100}").mkdir(parents=True, exist_ok=True)
        (tree / f"d{number // 100}" / str(number)).write_bytes(text)
    (tree / "long").write_bytes(many_blocks(dice))

    def named():
        return {(one["server"], one["evidence"]) for one in status(machines.cluster)["suspects"] if told(one)}

    def told(suspect):
        return suspect["told_by"] == str(cold) and (suspect["proof"] or suspect["server"] == liar)

    def read_on_until_named():
        """On a busy machine the liar may have been late, and so was hardly asked."""
        if (liar, evidence) in named():
            return True
        (desk / kind / "more").write_bytes(more := many_blocks(dice))
        assert (cold / kind / "more").read_bytes() == more
        return False

    with lying(machines.cluster, liar, kind), machines.mounted(1) as cold:
        trio.run(forge, machines, texts[:10])
        run("cp", "-r", tree, desk / kind)
        trio.run(forge, machines, texts[10:20])
        result = postmark_program.run(cold / kind, tmp_path, TRANSACTIONS // 4, TRANSACTIONS)
        assert not result.errors
        assert result.counts == expected_counts(tmp_path, TRANSACTIONS // 4, TRANSACTIONS)
        assert digests(cold / kind) == digests(tree)
        eventually(read_on_until_named)
        assert {server for server, _ in named()} == {liar}
    require_running(machines.cluster, [liar])
    forget_proofs(machines.cluster)


@pytest.mark.long
@needs("fio")
def test_fio_verifies_random_writes_through_another_mount_beside_a_liar(machines, desk, tmp_path):
    def fio(top, seed, *options):
        job = ("--name=job", f"--filename={top}/fio", "--rw=randwrite", "--bs=4k", "--io_size=4M", f"--randseed={seed}")
        # The pattern has the pass and the offset, so an older version of a page fails too.
        verify = ("--verify=pattern", f"--verify_pattern={seed:#x}%o", "--verify_fatal=1", "--verify_state_save=0")
        (report,) = json.loads(run("fio", *job, *verify, "--output-format=json", *options, cwd=tmp_path))["jobs"]
        return report["error"], report["read"]["total_ios"]

    def proven():
        return {(one["server"], one["evidence"]) for one in status(machines.cluster)["suspects"] if one["proof"]}

    with lying(machines.cluster, 1, "wrong"):
        (desk / "fio").write_bytes(os.urandom(64 * BLOCK_BYTES))
        with machines.mounted(1) as cold:
            seed = 0
            # On a busy machine the liar may have been late, and so was hardly asked.  Go on until it has been caught.
            while seed < 2 or not proven():
                seed += 1
                writing, reading = (cold, desk) if seed % 2 else (desk, cold)
                assert fio(writing, seed, "--do_verify=0", "--fsync=64") == (0, 0)
                assert fio(reading, seed, "--verify_only") == (0, 1024)
            assert (cold / "fio").read_bytes() == (desk / "fio").read_bytes()
            assert proven() == {(1, "wrong-block")}
    require_running(machines.cluster, [1])
    forget_proofs(machines.cluster)


def await_random_moment(program, dots):
    goal = dots.stat().st_size + 4
    eventually(lambda: dots.stat().st_size >= goal or program.poll() is not None)
    time.sleep(random.uniform(0, 0.05))
    assert program.poll() is None


@pytest.mark.long
@pytest.mark.parametrize("turn", range(ROUNDS_OF_KILLS))
@pytest.mark.parametrize(("options", "servers"), [("", [0, 2, 4]), ("writeback", [1, 3, 5])])
def test_kills_lose_nothing_that_was_synced_or_closed(machines, desk, options, servers, turn):
    """Even turns kill three servers at once, odd ones each in turn."""
    top = machines.mount(2, options)
    name = f"killed-{options}-{turn}"
    dots = machines.system.scratch / name
    with dots.open("wb") as out, subprocess.Popen([sys.executable, writer.__file__, top / name], stdout=out) as program:
        try:
            for victims in [[server] for server in range(machines.cluster.n)] if turn % 2 else [servers]:
                await_random_moment(program, dots)
                kill(machines.cluster, victims)
                start(machines, victims)
            await_random_moment(program, dots)
        finally:
            machines.end(top)
            mounts.detach(top, lazy=True)
    if options:  # the next mount sends what was closed
        mounts.unmount(machines.mount(2))
    writer.check(desk / name, dots.stat().st_size)
