"""Users' PostMark files, as people save them."""

import json

import pytest

from qunfs.bench.jobs.postmark_file import read, require_plain_numbers
from qunfs.protocol.model.errors import LocalError
from tests.support.commands import here
from tests.support.programs import needs

pytestmark = needs("postmark")

SETTINGS = ["set number 30", "set transactions 40", "set buffering false", "set subdirectories 2"]


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "latin-1"])
@pytest.mark.parametrize("end", ["\n", " \r\n", "\t# größer\n\n  "])
@pytest.mark.parametrize("rest", [[], ["set report terse", "run out.txt", "set number 5", "quit", "run"]])
def test_only_the_workload_is_taken(tmp_path, encoding, end, rest):
    (path := tmp_path / "f").write_bytes(end.join(["set location /nowhere", *SETTINGS, *rest]).encode(encoding))
    assert read(path) == (SETTINGS, (30, 40))


@pytest.mark.parametrize("line", ["set numbr 5", "set number 0", "set buffering no", "load other", "run\nrun"])
def test_a_wrong_line_is_named(tmp_path, line):
    (path := tmp_path / "f").write_text(f"set seed 1\n{line}\nset read 9\n")
    with pytest.raises(LocalError, match=f"line {1 + len(line.splitlines())}:"):
        read(path)


@pytest.mark.parametrize(
    "setting",
    [
        "seed 2147483648",
        "size 1k",
        "size 500-900",
        "number 1,000",
        "number 1 000",
        "read 4 KB",
        "transactions 1e6",
        "seed 1.5",
        "read 4 kilobytes",
        "transactions=20,000",
        "numberx 4",
        "size 300 100",
    ],
)
def test_a_number_that_postmark_would_misread_is_refused(tmp_path, setting):
    (path := tmp_path / "f").write_text(f"set location /mnt/1k\nset bias read -1\nset {setting}\n")
    with pytest.raises(LocalError, match="line 3:"):
        read(path)
    with pytest.raises(LocalError, match="line 3:"):
        require_plain_numbers(path)


@pytest.mark.parametrize("line", ["  set number 500", "set size 100\t20000", "set buffering false\r", "set  seed 4"])
def test_a_line_that_postmark_reads_otherwise_is_named(tmp_path, capsys, line):
    (path := tmp_path / "f").write_text(f"set number 20 # few\nset transactions  40\r\n{line}\nrun\n")
    assert read(path).settings[-1] == " ".join(line.split())
    assert "line 3:" in capsys.readouterr().err
    with pytest.raises(LocalError, match="line 3:"):
        require_plain_numbers(path)


@pytest.mark.parametrize("line", ["set seed 2147483647", "set size 1000 2000000000", "set number +100"])
def test_a_number_that_postmark_reads_rightly_is_taken(tmp_path, line):
    (path := tmp_path / "f").write_text(line)
    assert read(path).settings == [line]


@pytest.mark.full
def test_postmark_gets_the_settings_in_a_relative_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "m").mkdir()
    (tmp_path / "f").write_text("\r\n".join([*SETTINGS, "set bias read 10", "set location /nowhere"]))
    assert here("bench", "postmark", "--config", "f", "--directory", "m", "--attempts", 1, "--json", "out")[0] == 0
    made = json.loads((tmp_path / "out").read_text())
    assert (made["transactions"], made["read"], made["appended"]) == (40, 40, 0)


def test_a_setting_in_capitals_is_refused_since_postmark_would_run_without_it(tmp_path):
    (path := tmp_path / "f").write_text("Set number 20\nrun\n")
    with pytest.raises(LocalError, match="line 1:"):
        require_plain_numbers(path)
