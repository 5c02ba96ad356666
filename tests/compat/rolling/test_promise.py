"""In the previous release's protocol, this checkout answers, sends and stores what that release does."""

import ast
import os
import re
import shlex
import subprocess
import sys
from collections import Counter
from dataclasses import replace
from functools import cache
from hashlib import blake2b
from pathlib import Path
from random import Random

import msgpack
import pytest

from qunfs.objects import REGISTRY
from qunfs.protocol.client.repair_plan import Identity
from qunfs.protocol.model.limits import DEFAULT_LIMITS
from qunfs.protocol.model.protocol_numbers import version_in
from qunfs.protocol.model.quorum import threshold
from qunfs.protocol.replica.state_machine import Origin
from tests.compat.rolling import releases
from tests.compat.rolling.releases import SAME_BYTES, THIS
from tests.support.harness import Harness, Process, appending
from tests.support.method_outcomes import ARGUMENTS, outcomes
from tests.support.sources import python_files

pytestmark = pytest.mark.full


REMEDY = "put the change behind a new protocol, as docs/internals/testing.md says"
RECORDED = (
    "nfs",
    "objects",
    "client/delegation",
    "client/locks",
    "maintenance/dump",
    "maintenance/fsck",
    "maintenance/resize/test_objects.py",
    "maintenance/scan",
    "protocol/model/test_private_ids.py",
    *(f"protocol/client/test_{one}.py" for one in ("recheck", "recheck_with_liars")),
    *(f"protocol/replica/test_{one}.py" for one in ("abandoned_record_limit", "duplicate_requests")),
    "compat/rolling/test_promise.py::test_arguments_of_all_kinds_reach_every_method",
)
"""The medium tier of these runs while calls are recorded."""
NOT_RECORDED = ("maintenance/fsck/test_cluster.py", "client/locks/test_mounts.py", "client/locks/test_ranges.py")
"""Files among those that are slow, or make their calls in other processes."""
REPETITIVE = (
    "client/delegation/test_write_back_queue.py",
    "maintenance/dump/test_lines.py",
    "client/locks/test_removed.py",
    "nfs/test_cost.py",
    "nfs/test_round_trips.py",
)
"""Slow files whose calls reach no branch and no result code that the others miss."""
DEFINES_BYTES = re.compile(r"Struct\(|struct\.pack|^_?(\w+_)?(FORMAT|MAGIC)\b|CREATE TABLE", re.MULTILINE)
ALSO = (
    "net/blocks/names",
    "client/blocks/encryption",
    "server/blocks/losses",
    "cluster/history",
    "net/handshake",
    "net/version_negotiation",
    "protocol/model/packing",
    "protocol/model/private_ids",
    "protocol/store/idle_compression",
    "objects/genesis",
    "maintenance/snapshots/table",
    "maintenance/upkeep/notices",
    "maintenance/upkeep/job_records",
    "nfsd/handles",
    "nfsd/locks/monitor_list",
    "client/delegation/write_back_queue",
    "client/delegation/commit_timestamps",
    "api/own_types/execution",
    "api/own_types/values",
    "objects/own_type_ids",
    *(f"protocol/replica/{one}" for one in ("startup", "startup_state", "rebuild_rule", "queries")),
    "protocol/replica/abandoned_record_limit",
    "protocol/replica/object_sync",
    "protocol/replica/contention_control",
    "protocol/replica/peer_answers",
    "protocol/replica/state_machine",
    "nfsd/reply_cache",
    "client/locks/locker",
    "host/mounts",
    "host/reloading",
    "maintenance/upkeep/mount_heartbeats",
    "maintenance/upkeep/garbage_collection",
    "maintenance/upkeep/scrubbing",
    "cluster/tables",
)
"""These define formats without the usual signs."""
NOT_OURS = (
    "bench/",
    "cli/",
    "fuse_client/",
    "nfsd/",
    "net/tcp",
    "net/unix_sockets",
    "maintenance/scan/",
    "maintenance/upkeep/inventory",
)
"""These have the kernel's formats, those of NFS, and temporary files."""
MOVED = {}
"""The beginnings of paths in the previous release, and what they are now.  The first that matches counts."""


def name_today(name):
    old = next((old for old in MOVED if name.startswith(old)), "")
    return MOVED.get(old, "") + name.removeprefix(old)


def code_of_formats(release):
    """Return a digest of each file that defines a message or a stored format, without its comments and imports."""
    found = {}
    for path in python_files(release.folder):
        name = name_today(str(path.relative_to(release.folder / "qunfs").with_suffix("")))
        text = path.read_text()
        if name in ALSO or (DEFINES_BYTES.search(text) and not name.startswith(NOT_OURS)):
            found[name] = _digest(text)
    return found


@cache
def _digest(text):
    tree = ast.parse(text)
    for node in ast.walk(tree):
        if isinstance(getattr(node, "body", None), list):
            node.body = [one for one in node.body if not _says_nothing(one)] or [ast.Pass()]
    return blake2b(ast.unparse(tree).encode(), digest_size=8).hexdigest()


def _says_nothing(node):
    is_text = isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant)
    return is_text or isinstance(node, ast.Import | ast.ImportFrom)


def unchecked(old, new):
    """Return the lines that same_bytes.txt lacks."""
    before = code_of_formats(old)
    now = code_of_formats(new)
    checked = SAME_BYTES.read_text().splitlines()
    lines = [f"{name} {now.get(name, 'gone')}" for name in sorted(before | now) if before.get(name) != now.get(name)]
    return [line for line in lines if line not in checked]


@pytest.mark.quick
def test_a_release_has_the_previous_protocol_or_the_next(previous):
    assert THIS.protocol - previous.protocol in (0, 1)
    assert set(ALSO) <= set(code_of_formats(THIS))


@pytest.mark.quick
def test_no_format_changes_without_a_new_protocol(previous):
    """A raised number is not enough, since a second change could go by it unnoticed."""
    lines = unchecked(previous, THIS)
    command = f"printf '%s\\n' {shlex.join(lines)} >> {shlex.quote(str(SAME_BYTES))}"
    assert not lines, f"{REMEDY}; if no byte of a released protocol changes, run:\n{command}"


def test_a_changed_format_is_noticed_and_a_changed_comment_is_not(tmp_path):
    changed = releases.copy(tmp_path)
    changed.edit("qunfs/net/blocks/messages.py", '"""The result code of a request."""', '"""A request ends so."""')
    assert not unchecked(THIS, changed)
    changed.edit("qunfs/net/blocks/messages.py", "WRONG_NAME = 6", "WRONG_NAME = 7")
    changed.edit("qunfs/client/vfs/journal.py", 'b"3 "', 'b"4 "')
    (tmp_path / "qunfs/server/new.py").write_text('ROW = Struct(">Q")\n')
    assert [line.split()[0] for line in unchecked(THIS, changed)] == [
        "client/vfs/journal",
        "net/blocks/messages",
        "server/new",
    ]


@pytest.mark.quick
def test_arguments_of_all_kinds_reach_every_method():
    """The recording gets its odd calls from here, so no recorded duration may exclude it."""
    reached = {line.split()[0] for line in outcomes(1, 6000 if "QUNFS_RECORD" in os.environ else 2000)}
    assert reached == set(ARGUMENTS)


def record(protocol, calls, *, samples):
    """Record today's tests in a released protocol.  Those that need a later one fail, which does not matter."""
    environment = {name: value for name, value in os.environ.items() if not name.startswith(("PYTEST", "QUNFS_TEST"))}
    if samples:
        environment["QUNFS_RECORD_SAMPLE"] = "1"
    words = ["-p", "tests.compat.rolling.recording", "-p", "no:cacheprovider", "--medium", "-q", "--tb=no"]
    words += [f"--ignore=tests/{one}" for one in (*NOT_RECORDED, *REPETITIVE)]
    ended = subprocess.run(
        [sys.executable, "-m", "pytest", *words, *(f"tests/{one}" for one in RECORDED)],
        env=environment | {"QUNFS_RECORD": str(calls), "QUNFS_RECORD_PROTOCOL": str(protocol)},
        cwd=THIS.folder,
        capture_output=True,
        text=True,
    )
    assert ended.returncode in (0, 1), ended.stdout + ended.stderr
    return calls


@pytest.fixture(scope="module")
def recorded(previous, tmp_path_factory):
    return record(previous.protocol, tmp_path_factory.mktemp("recorded") / "calls", samples=True)


def replayed(release, calls):
    script = Path(__file__).with_name("replay.py")
    return subprocess.check_output([sys.executable, "-P", script, calls], text=True, **release.how).splitlines()


def differences(before, now):
    return Counter(new.split()[0] for old, new in zip(before, now, strict=True) if old != new)


def test_recorded_calls_and_messages_mean_the_same_to_both_releases(previous, recorded):
    before = replayed(previous, recorded)
    now = replayed(THIS, recorded)
    assert not differences(before, now), REMEDY
    methods = {name for name, version in REGISTRY._methods if version == version_in(previous.protocol)}
    assert not methods - {line.split()[0] for line in now}, "these methods are missing from the recording"


@pytest.mark.long
def test_so_do_those_of_the_tests_that_the_sample_leaves_out(previous, tmp_path):
    calls = record(previous.protocol, tmp_path / "calls", samples=False)
    assert not differences(replayed(previous, calls), replayed(THIS, calls)), REMEDY


class Contended(Harness):
    """A cluster with the given protocol, in which eight clients have updated one object at once."""

    def __init__(self, protocol):
        super().__init__(threshold(1, None), clients=range(1, 9))
        self.messages = []
        limits = replace(DEFAULT_LIMITS, protocol=protocol)
        for replica in self.replicas.values():
            replica.limits = limits
        finished = []
        for index in self.rights:
            chance = Random(index)
            client = self.new_client(Identity(index, chance.randbytes(16)), chance, limits=limits)
            process = Process(self, client, Origin(False, index, index))
            process.completed, process.request_s = finished.append, chance.uniform(0.0002, 0.002)
            client.submit_update(appending([60], b"%d" % index), process.now())
            process.go_on()
        self.until(lambda: len(finished) == len(self.rights))
        assert not any(done.error for done in finished)

    def step(self, server, origin, payload):
        sends = super().step(server, origin, payload)
        self.messages += [payload, *(send.payload for send in sends)]
        return sends


def test_contention_makes_only_messages_that_the_previous_release_knows(previous, tmp_path):
    (calls := tmp_path / "calls").write_bytes(
        b"".join(msgpack.packb(("message", payload)) for payload in Contended(previous.protocol).messages)
    )
    assert not differences(replayed(previous, calls), replayed(THIS, calls)), REMEDY


@pytest.mark.long
def test_the_replay_notices_a_change_unless_it_has_a_new_protocol(previous, successor, recorded, tmp_path):
    before = replayed(previous, recorded)
    careless = releases.copy(tmp_path)
    assert not differences(before, replayed(successor, recorded))
    releases.change_symlinks(careless, previous.protocol)
    assert "dir.symlink" in differences(before, replayed(careless, recorded))
