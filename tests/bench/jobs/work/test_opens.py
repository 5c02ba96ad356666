from qunfs.bench.jobs.work.opens import OPENS, stale_opens


def test_stale_opens_are_counted_and_flagged(tmp_path):
    (old := tmp_path / "old").write_text("0000")
    assert stale_opens(tmp_path / "new", tmp_path / "new") == {"stale_opens": 0, "ever_stale": False}
    assert stale_opens(tmp_path / "new", old) == {"stale_opens": OPENS - 1, "ever_stale": True}
