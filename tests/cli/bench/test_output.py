"""The printer of the benchmarks' tables."""

from collections import Counter

import pytest

from qunfs.cli import output
from qunfs.cli.bench.output import print_table


@pytest.mark.parametrize("width", [60, 80, 132])
def test_a_wide_table_fits_with_all_its_words_and_numbers(capsys, monkeypatch, width):
    monkeypatch.setattr(output, "PLAIN_WIDTH", width)
    head = ["where", "empty", *(f"transactions/s of-{number}" for number in range(12))]
    names = ["[bold]one", "a label that is much longer than a third of the screen"]
    rows = [[name, "-", *(f"{1_067_000 + len(name) * step:,}*" for step in range(12))] for name in names]
    print_table(head, rows)
    text = capsys.readouterr().out
    assert max(map(len, text.splitlines())) <= width
    assert set(Counter(" ".join([*head, *rows[0], *rows[1]]).split()) - Counter(text.split())) == {"empty", "-"}
    assert all("[bold]one" in part for part in text.split("\n\n"))
