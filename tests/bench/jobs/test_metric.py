"""How a job's own figure is read, and combined over mounts."""

import pytest

from qunfs.bench.jobs.metric import MetricReader
from qunfs.protocol.model.errors import LocalError

pytestmark = pytest.mark.quick


@pytest.fixture
def outputs(tmp_path):
    def write(*texts):
        paths = [tmp_path / str(rank) for rank in range(len(texts))]
        for path, text in zip(paths, texts, strict=True):
            path.write_text(text)
        return paths

    return write


@pytest.mark.parametrize(
    ("pattern", "kind", "text", "name", "less_is_better"),
    [
        ("messages/s: ([0-9.]+)", None, "messages/s: {}", "messages/s", False),
        (r"(\d+)\s+per second", None, "{} per second", "per second", False),
        ("IOPS=([0-9.]+)", None, "IOPS={}, BW=1", "IOPS", False),
        ("p99 ms: ([0-9.]+)", None, "p99 ms: {}", "p99 ms", True),
        (r"^clone time: (\S+)$", None, "clone time: {}\n", "clone time", True),
        (r"(\d+(?:\.\d+)?) seconds", None, "{} seconds", "seconds", True),
        (r"elapsed_s=(\d+).*", None, "elapsed_s={}", "elapsed_s", True),
        (r"(\d+) ms/op", None, "{} ms/op", "ms/op", True),
        (r"(\d+) ops/ms", None, "{} ops/ms", "ops/ms", False),
        (r"score (\d+)", "rate", "score {}", "score", False),
        (r"stalls/s (\d+)", "time", "stalls/s {}", "stalls/s", True),
    ],
)
def test_rates_add_up_and_the_longest_time_counts(outputs, pattern, kind, text, name, less_is_better):
    found = MetricReader(pattern, kind).of(outputs(text.format(2), text.format(3)))
    assert (found.name, found.value, found.less_is_better) == (name, 3 if less_is_better else 5, less_is_better)


@pytest.mark.parametrize(
    ("text", "value"),
    [("12.5k, BW", 12500), ("1,200.5", 1200.5), ("1.5e3", 1500), ("2MiB/s", 2), ("7.", 7), ("1\nIOPS=9", 9)],
)
@pytest.mark.parametrize("pattern", ["IOPS=([0-9.]+)", "IOPS=([0-9.]+)k?"])
def test_the_last_number_is_read_whole(outputs, pattern, text, value):
    assert MetricReader(pattern).of(outputs(f"IOPS={text}")).value == value


@pytest.mark.parametrize(
    ("pattern", "text", "value"),
    [
        ("([0-9.]+) ops/s", "3 jobs, 1,200,300 ops/s", 1200300),
        (r"\d+ (\d+) ops/s", "4 345 ops/s", 345),
        (r"(\d+) ops/s", "2027 345 ops/s", 345),
        (r"(\d+) ops/s", "12.5 ops/s", 12.5),
        ("([0-9.]+) ops/s", "1.5e3 ops/s", 1500),
        ("read.*([0-9.]+) ops/s", "read: 345 ops/s", 345),
        (r"ops/s\.+(\d+)", "ops/s....25", 25),
        (r"ops/s,\d+,(\d+),", "ops/s,4,120,345", 120),
        ("ops/s:(.*)", "ops/s: .5", 0.5),
    ],
)
def test_a_number_begins_where_the_output_or_the_pattern_says(outputs, pattern, text, value):
    assert MetricReader(pattern).of(outputs(text)).value == value


@pytest.mark.parametrize(
    "text", ["1m3.2", "1:05.2", "1,5", "0,123", "1,200", "12 345", "1\u202f234\u202f567", "12'345", "1.234,5"]
)
@pytest.mark.parametrize("pattern", ["time ([0-9.]+)", "([0-9.]+)s", "time.*?([0-9.]+)s", "time ([0-9.]+).*s"])
def test_a_part_of_a_number_is_not_taken_for_the_whole(outputs, pattern, text):
    with pytest.raises(LocalError, match=text):
        MetricReader(pattern, "time").of(outputs(f"time {text}s"))


@pytest.mark.parametrize(
    "pattern",
    [
        "ops/s (",
        "ops/s",
        "(a) (b)/s",
        r"score (\d+)",
        r"ms at (\d+) ops/s",
        r"(\d+) files in 5 seconds",
        r"files in 5 s: (\d+)",
        r"errors/s: (\d+)",
        r"(\d+) conflicts/s",
        r"(\d+) .* seconds",
        r"(\d+) .* per second",
        r"(\d+) seconds of video",
        r"ops/s.* (\d+)",
        r"ops_sec=(\d+)",
        r"ops.s: (\d+)",
        r"files_in_5_s=(\d+)",
        r"files, last five seconds: (\d+)",
        r"files at a time: (\d+)",
        r"ops/s with (\d+) threads",
    ],
)
def test_a_wrong_or_unclear_pattern_is_refused(pattern):
    with pytest.raises(LocalError, match="--metric"):
        MetricReader(pattern)


@pytest.mark.parametrize("texts", [("time 1", ""), ("time nan",), ("time 0",), ("time 900 ms", "time 1.2 s")])
def test_figures_that_cannot_be_compared_are_refused(outputs, texts):
    with pytest.raises(LocalError, match="--metric"):
        MetricReader(r"time (\S+)").of(outputs(*texts))


@pytest.mark.parametrize(
    ("first", "second"),
    [
        ("clat (usec): min=4, avg=9", "clat (msec): min=4, avg=9"),
        ("avg=9 ops/s", "avg=9 ops/min"),
        ("avg=9 (us)", "avg=9 (ms)"),
    ],
)
def test_a_unit_that_changes_between_runs_is_refused(outputs, first, second):
    reader = MetricReader("avg=([0-9.]+)", "time")
    reader.of(outputs(first))
    with pytest.raises(LocalError, match="--metric"):
        reader.of(outputs(second))


def test_other_figures_paths_and_later_words_are_not_part_of_the_unit(outputs):
    texts = ("12:01 /a/b: BW=2MiB/s IOPS=1.5k ops on Monday", "12:02 /c/d: BW=900KiB/s IOPS=500 ops on Friday")
    found = MetricReader("IOPS=([0-9.]+)").of(outputs(*texts))
    assert (found.value, found.unit) == (2000, "BW IOPS N ops")
