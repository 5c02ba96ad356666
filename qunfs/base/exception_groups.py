"""Errors of tasks arrive in nested groups, and a user is told of one."""

from qunfs.base.system_errors import is_expected


def leaves(error: BaseException) -> list[BaseException]:
    """All errors in a group, or the error itself."""
    if isinstance(error, BaseExceptionGroup):
        return [leaf for inner in error.exceptions for leaf in leaves(inner)]
    return [error]


def main_error(error: BaseException) -> BaseException:
    """Tasks that fail together mostly have one reason, so the first will do.  But it must not hide a bug or Ctrl-C."""
    errors = leaves(error)
    return next((one for one in errors if not is_expected(one)), errors[0])
