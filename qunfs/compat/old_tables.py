"""The benchmarks' boxed table, which ``qunfs.cli.bench.output.print_table`` has replaced."""

from collections.abc import Sequence

from rich.table import Table

from qunfs.cli.bench.output import Column, Figures


def table_of(records: Sequence[Figures], columns: Sequence[Column]) -> Table:
    """Build a table with one row per record."""
    table = Table()
    for name, _ in columns:
        table.add_column(name, justify="right", overflow="fold")
    for one in records:
        table.add_row(*[cell(one) for _, cell in columns])
    return table
