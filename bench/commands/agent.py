"""The hidden command ``qunfs bench agent``."""

lazy from qunfs.bench.cells.hosts.agent import serve


def agent() -> None:
    """Run servers for a benchmark on another machine.  Its --hosts option starts this command through ssh."""
    serve()
