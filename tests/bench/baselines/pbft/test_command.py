import pytest

from qunfs.bench.baselines.pbft import __main__ as command


@pytest.mark.parametrize("option", ["--clients", "--repeat", "--attempts"])
def test_a_count_of_nothing_is_wrong_usage(option, capsys):
    with pytest.raises(SystemExit, match="2"):
        command.main([option, "0"])
    assert "must be at least 1" in capsys.readouterr().err


@pytest.mark.full
def test_a_file_that_cannot_be_written_is_named(tmp_path, capsys, monkeypatch):
    monkeypatch.setattr(command, "_level", lambda *_: [])
    path = tmp_path / "absent" / "out.json"
    assert command.main(["--json", str(path)]) == 1
    assert capsys.readouterr().err == f"qunfs: {path}: No such file or directory; name another file\n"
