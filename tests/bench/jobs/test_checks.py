"""Wrong fields and cells are refused before any time is spent."""

import pytest
import typer

from qunfs.bench.commands.job_option import job_of
from qunfs.bench.rows import Cell


@pytest.mark.parametrize(
    "text",
    [
        "soak:minutes=nan",
        "soak:rate=inf",
        "soak:periods=0",
        "resize:to=-1",
        "snapshot:files=0",
        "scale:names=0",
        "contents:file_mib=0",
        "work:entries=1",
        "work:transactions=9",
    ],
)
def test_a_value_out_of_range_is_refused(text):
    with pytest.raises(typer.BadParameter):
        job_of(text)


@pytest.mark.parametrize("name", ["contents", "work", "reading", "everyday", "snapshot", "soak"])
def test_a_job_with_one_mount_does_not_pass_for_several(name):
    assert [job_of(name).suits(Cell(b=0, t=0, mounts=mounts)) for mounts in (1, 2)] == [True, False]
