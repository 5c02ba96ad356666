"""Format counts, rates, times and percentages for the tables and sentences of a report."""

import math


def counted(number: int, thing: str) -> str:
    """Format a count with its noun, such as "1 server" or "6 servers"."""
    return f"{number:,} {thing}" if number == 1 else f"{number:,} {thing}s"


def rounded(value: float) -> str:
    """Format a number with no decimals from 10 upward, one decimal from 1 upward, and two below that."""
    if value >= 10:
        return f"{value:,.0f}"
    if value >= 1:
        return f"{value:,.1f}"
    return f"{value:,.2f}"


def precise(value: float) -> str:
    """Format a number with at least three significant digits."""
    magnitude = math.floor(math.log10(abs(value) or 1))
    decimals = max(0, 2 - magnitude)
    return f"{value:,.{decimals}f}"


def milliseconds(value: float | None) -> str:
    """Format a time in milliseconds, or a dash for None."""
    return "-" if value is None else f"{rounded(value)} ms"


def percent_range(low: float, high: float) -> str:
    """Format two fractions as a range such as "80% to 95%", or as one percentage if they round to the same."""
    return " to ".join(dict.fromkeys((f"{low:.0%}", f"{high:.0%}")))


def decimals_for(value: float) -> int:
    """Return how many decimals a table shows: none from 100 upward, one from 10 upward, and two below that."""
    if abs(value) >= 100:
        return 0
    if abs(value) >= 10:
        return 1
    return 2
