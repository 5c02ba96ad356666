"""Commands that change cluster.toml keep what the user has written there."""

import io
import random
import re
import subprocess
import sys
import tarfile
import tomllib

import pytest

from qunfs.cluster import FILE_NAME, bundling, config_updates, create, load, resizing
from qunfs.cluster.snapshots import parse_schedule
from qunfs.protocol.model.quorum import threshold

pytestmark = pytest.mark.full


CHANGES = (
    config_updates.raise_protocol,
    config_updates.enable_contents,
    lambda c: config_updates.add_client(c, "dan"),
    lambda c: config_updates.set_quota(c, "bob", 5),
    lambda c: config_updates.set_quota(c, "bob", None),
    lambda c: config_updates.rotate_client(c, "bob"),
    lambda c: config_updates.remove_client(c, "ann"),
    lambda c: config_updates.remove_client(c, "dan"),
    lambda c: config_updates.add_client(c, "eve"),
    lambda c: config_updates.set_schedule(c, parse_schedule(["1d:30d", "1w:1y"])),
    lambda c: config_updates.set_schedule(c, parse_schedule(["1h:2d", "1d:30d"]), 30 * 86400),
    lambda c: config_updates.set_schedule(c, ()),
    lambda c: config_updates.drop_snapshots(c, 2000),
    lambda c: config_updates.drop_snapshots(c, 1000),
    lambda c: config_updates.rotate_server(c, 0, ("127.0.0.2", 9000), anew=True),
    lambda c: resizing.begin(c, threshold(0, 0, 1)),
    lambda c: resizing.end(c, switch=False),
    lambda c: resizing.begin(c, threshold(0, 1, 4)),
    lambda c: resizing.end(c, switch=True),
    config_updates.overrule,
)


@pytest.fixture
def path(tmp_path):
    return create(tmp_path, b=0, clients=["ann", "bob"]).directory / FILE_NAME


def annotated(text, chance):
    """Add numbered comments above and beside random lines."""
    lines = []
    for line in re.findall(r'(?s)certificate = """.*?"""[^\n]*\n|[^\n]*\n', text):
        if chance.random() < 0.1:
            lines.append(f"# é [[client]] ''' note {chance.getrandbits(40)}\n")
        is_chosen = "#" not in line and chance.random() < 0.4
        lines.append(f'{line[:-1]}  # é " note {chance.getrandbits(40)}\n' if is_chosen else line)
    return "".join(lines)


@pytest.mark.parametrize(
    ("encoding", "newline"), [("utf-8", "\n"), ("utf-8-sig", "\r\n"), ("utf-16", "\r\n"), ("latin-1", "\n")]
)
def test_every_change_keeps_every_comment(path, encoding, newline):
    chance = random.Random(encoding)
    path.write_text(re.sub("protocol = .*\n", "", path.read_text()), encoding)
    for version, change in enumerate(CHANGES if encoding == "utf-8" else CHANGES[:7], 2):
        path.write_text(before := annotated(path.read_text(encoding), chance), encoding, newline=newline)
        assert change(path.parent).version == version
        after = path.read_text(encoding)
        assert sorted(re.findall("# é.*", after)) == sorted(re.findall("# é.*", before))
        assert "Comments from version" not in after
        assert path.read_bytes() == after.replace("\n", newline).encode(encoding)
    with tarfile.open(fileobj=io.BytesIO(bundling.bundle(load(path.parent), [0], []))) as archive:
        assert archive.extractfile(FILE_NAME).read() == path.read_bytes()


def test_comments_stay_with_their_client(path):
    text = re.sub(r'\[\[client]]\nindex = .\nname = "(.*)"', r"# desk of \1\n\g<0>", path.read_text())
    path.write_text(text + 'Quota-Bytes = “1G”  # “agreed”\nowner = "sales"\n\n[times]\nkeep_max = "2w"\n\n# end')
    config_updates.enable_contents(path.parent)
    config_updates.remove_client(path.parent, "ann")
    config_updates.set_quota(path.parent, "bob", 7)
    config_updates.add_client(path.parent, "dan")
    text = path.read_text()
    assert re.search(r"removed client ann:\n# desk of ann\n\n+# desk of bob\n\[\[client]]\nindex = 2", text)
    assert 'Quota-Bytes = 7  # “agreed”\nowner = "sales"\n\n[[client]]\nindex = 3' in text
    assert text.endswith('[times]\nkeep_max = "2w"\n\n# end\n')


def test_a_subtable_never_passes_to_another_client(path):
    path.write_text(path.read_text() + "\n[client.notes]\ndesk = 7\n")
    config_updates.add_client(path.parent, "dan")
    assert [one["name"] for one in tomllib.loads(path.read_text())["client"] if "notes" in one] == ["bob"]
    config_updates.remove_client(path.parent, "bob")
    assert "removed client bob:\n# [client.notes]\n# desk = 7\n" in path.read_text()


def test_a_new_server_keeps_its_comments_when_a_resize_ends(path):
    resizing.begin(path.parent, threshold(0, 0, 1))
    path.write_text(path.read_text().replace("[[resize.server]]", "# rack 2\n[[resize.server]]  # new"))
    resizing.end(path.parent, switch=True)
    assert "# rack 2\n[[server]]  # new\n" in path.read_text()
    assert "resize" not in path.read_text()


@pytest.mark.parametrize(
    "line", ['times = {keep_max = "9d"}', 'times.gc_every = "2d"', 'times = "good"', 'Version = "spring"']
)
def test_an_unusual_layout_blocks_no_change(path, line):
    path.write_text(f"{line}  # mine\n{path.read_text()}")
    changed = config_updates.set_schedule(path.parent, None, 86400)
    assert (changed.version, changed.times.keep_max_s, path.read_text().count("# mine")) == (2, 86400, 1)


def test_only_a_change_imports_tomlkit():
    code = "import sys, qunfs.cluster.resizing, qunfs.cli.program as p; p.program([]); exit('tomlkit' in sys.modules)"
    subprocess.run([sys.executable, "-c", code], check=True)
