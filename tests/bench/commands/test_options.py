import pytest
import typer

from qunfs.bench.commands import options
from qunfs.bench.commands.options import Numbers
from qunfs.protocol.model.errors import LocalError
from tests.support.commands import here


@pytest.mark.parametrize(
    ("text", "wanted"), [("1", [1]), ("0-5", [0, 1, 2, 3, 4, 5]), ("0,2", [0, 2]), ("2,0-1, 1", [0, 1, 2])]
)
def test_levels_of_faults(text: str, wanted: list[int]) -> None:
    assert list(options.faults(text)) == wanted


@pytest.mark.parametrize("text", ["", "x", "1-", "-1", "1,,2", "5-0", "0-99", "1.5"])
def test_other_levels_are_refused(text: str) -> None:
    with pytest.raises(typer.BadParameter, match="give numbers"):
        options.faults(text)


def test_numbers_are_shown_as_they_are_written() -> None:
    assert str(Numbers([0, 1, 2, 3])) == "0-3"
    assert str(Numbers([1, 4, 16])) == "1,4,16"
    assert options.faults(str(Numbers(range(6)))) == Numbers(range(6))


def test_no_client_is_refused() -> None:
    with pytest.raises(typer.BadParameter, match="from 1 to"):
        options.client_counts("0")


@pytest.mark.parametrize(
    "words",
    [
        "compare -b 0 -b 1",
        "compare --under dead --under lying",
        "counter --durability sync --durability async",
        "compare --levels 2:1",
        "compare --levels 1:x",
        "compare --levels 1:2 -b 1",
        "compare -b 1 --under healthy,lying+dead",
        "compare -b 2 -t 1",
        "compare --cluster c --under dead",
        "compare --mounts 2",
        "compare --name a",
        "compare --run a --files 5",
        "compare --run a --job nfs",
        "compare --job nothing",
        "compare --job nfs:cuont=1",
        "compare --job nfs:count=x",
        "compare --job nfs:count=1,count=2",
        "counter -b 0 --under lying",
        "postmark --under slow",
        "postmark --direct --under dead",
        "work --cluster c --under dead",
        "compare --run a --warm",
        "compare --run a --metric-is rate",
        "postmark --mounts 2 --floor",
    ],
)
def test_what_would_be_dropped_is_refused(words: str) -> None:
    assert here("bench", *words.split())[0] == 2


@pytest.mark.parametrize("command", ["compare", "postmark"])
def test_two_values_of_a_mount_option_are_refused(command: str) -> None:
    with pytest.raises(LocalError, match="-o timeo: has different values"):
        here("bench", command, "-o", "timeo=1", "-o", "timeo=2")
