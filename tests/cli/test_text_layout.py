"""Tables in plain text."""

from qunfs.cli.text_layout import COLUMNS, columns, table


def test_cells_are_not_markup_and_wide_characters_line_up() -> None:
    lines = table(("host", "n"), [("[fd00::5]", 10), ("東京", None)], texts=1)
    assert lines == ["host        n", "[fd00::5]  10", "東京        -"]


def test_only_a_table_for_the_screen_drops_columns() -> None:
    rows = [("x" * (COLUMNS - 3), "y", "z")]
    assert table("abc", rows, texts=3)[1].split() == list(rows[0])
    assert columns("abc", rows, texts=3, needed=1)[1].split() == list(rows[0][:2])
