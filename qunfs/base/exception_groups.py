"""Flatten nested exception groups, and choose the one error to show to the user."""

from collections.abc import Iterator
from contextlib import contextmanager

from qunfs.base.system_errors import is_expected


def leaves(error: BaseException) -> list[BaseException]:
    """Return all exceptions in a nested group, or a list of just ``error`` if it is not a group."""
    if isinstance(error, BaseExceptionGroup):
        return [leaf for inner in error.exceptions for leaf in leaves(inner)]
    return [error]


def main_error(error: BaseException) -> BaseException:
    """Return the error to report from a group: the first unexpected one (a bug or Ctrl-C), or else the first.

    Tasks that fail together usually have the same cause.
    """
    errors = leaves(error)
    return next((one for one in errors if not is_expected(one)), errors[0])


@contextmanager
def ungrouped() -> Iterator[None]:
    """Raise the :func:`main_error` of a group in its place."""
    try:
        yield
    except BaseExceptionGroup as group:
        raise main_error(group) from None
