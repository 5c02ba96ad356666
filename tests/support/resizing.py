"""Helpers that run ``qunfs resize``."""

from contextlib import contextmanager

from qunfs.host import processes


@contextmanager
def resized_by_command(site):
    """Provide a function that runs the command, and stop whatever servers the cluster has in the end."""

    def resize(code, *options):
        try:
            return site.text("resize", "-t", 1, *options, code=code)
        finally:
            site.reread()

    try:
        yield resize
    finally:
        new = site.cluster.sets()[-1]
        processes.stop(new, range(new.n))
