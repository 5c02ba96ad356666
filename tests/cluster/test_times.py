"""The table [times] of cluster.toml, and --times."""

from dataclasses import replace

import pytest

from qunfs.cluster import FILE_NAME, Times, config_updates, create, load
from qunfs.cluster.config_diff import changes
from qunfs.cluster.history import link_of
from qunfs.cluster.reload_check import successor
from qunfs.cluster.times import parse_times
from qunfs.protocol.model.errors import LocalError
from qunfs.protocol.model.limits import DEFAULT_LIMITS

pytestmark = pytest.mark.full


def made_with(directory, lines="", **named):
    path = create(directory, b=0, clients=1, **named).directory / FILE_NAME
    path.write_text(path.read_text() + lines)
    return path


def test_the_defaults_are_not_written(tmp_path) -> None:
    path = made_with(tmp_path, times=parse_times("rest_after=600s"))
    assert "[times]" not in path.read_text()
    assert load(tmp_path).limits == DEFAULT_LIMITS


def test_times_outlast_a_change_of_the_file(tmp_path) -> None:
    made_with(tmp_path, times=parse_times("Rest-After=2s, bury_after = 90m,scrub_every=30d"))
    changed = config_updates.add_client(tmp_path, "another")
    assert changed.times == Times(rest_after_s=2, bury_after_s=5400, scrub_every_s=30 * 86400)
    assert changed.limits == replace(DEFAULT_LIMITS, rest_after_s=2, bury_after_s=5400)


def test_other_times_make_another_version(tmp_path) -> None:
    path = made_with(tmp_path)
    old = config_updates.add_client(tmp_path, "another")
    path.write_text(path.read_text() + '[times]\nbury_after = "2H"\n')
    assert link_of(load(tmp_path)) != link_of(old)
    with pytest.raises(LocalError, match="increment its version"):
        successor(old)
    path.write_text(path.read_text().replace("version = 2", "version = 3"))
    assert changes(old, successor(old)) == ["has bury_after 2h instead of 1h"]


@pytest.mark.parametrize("value", ["5", '"5"', '"0s"', '"-1s"', '"1.5s"', '"3651d"', '"1x"', "true", '""'])
def test_a_wrong_time_in_the_file_is_named(tmp_path, value) -> None:
    made_with(tmp_path, f"[times]\ngc_grace = {value}\n")
    with pytest.raises(LocalError, match=r"times\.gc_grace: .* is (not a duration|out of range)"):
        load(tmp_path)


@pytest.mark.parametrize("key", ["scrub_every", "keep_max"])
def test_a_capital_m_in_the_file_stays_minutes_with_a_warning(tmp_path, caplog, key) -> None:
    made_with(tmp_path, f'[times]\n{key} = "6M"\n')
    assert load(tmp_path).times.text_of(key) == "6m"
    assert "6mo for months" in caplog.text


def test_the_file_takes_the_same_durations_and_sizes_as_options(tmp_path) -> None:
    made_with(tmp_path, 'quota_bytes = "1.5G"\n[times]\nkeep_max = "2 weeks"\n[snapshots]\nschedule = "1 h:2d, 1d:1w"')
    loaded = load(tmp_path)
    assert (loaded.clients[0].quota_bytes, loaded.times) == (3 << 29, parse_times("keep_max=2w"))
    assert list(map(str, loaded.snapshots.schedule)) == ["1h:2d", "1d:7d"]


def test_a_remark_called_times_stays_one(tmp_path, caplog) -> None:
    path = made_with(tmp_path)
    path.write_text('times = "good ones"\n' + path.read_text())
    assert load(tmp_path).times == Times()
    assert "times at the top has no effect" in caplog.text


@pytest.mark.parametrize(
    ("text", "said"),
    [
        ("", "is not a known setting"),
        ("rest=1s", "'rest' is not a known setting; give NAME=TIME for rest_after, "),
        ("rest_after", "rest_after: '' is not a duration"),
        ("keep_max=6M", r"minutes \(6m\) or months \(6mo\)"),
        ("gc_every=1,5d", "a comma could mark"),
        ("gc_every=1d,gc_every=2d", "given twice"),
    ],
)
def test_a_wrong_option_is_named(text, said) -> None:
    with pytest.raises(LocalError, match=said):
        parse_times(text)


def test_no_cluster_is_made_with_times_that_no_file_holds(tmp_path) -> None:
    with pytest.raises(LocalError, match="rest_after_s must be a whole number"):
        create(tmp_path, times=Times(rest_after_s=0.5))
    assert not list(tmp_path.iterdir())


def test_a_short_grace_is_warned_of() -> None:
    assert not Times(gc_grace_s=3600).warnings()
    assert "takes half of it fails" in Times(gc_grace_s=3599).warnings()[0]
