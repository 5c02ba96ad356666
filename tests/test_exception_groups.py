import pytest

from qunfs.cli.superuser import not_done
from qunfs.exception_groups import main_error
from qunfs.protocol.model.errors import LocalError


def test_tasks_that_fail_together_give_one_line(capsys: pytest.CaptureFixture) -> None:
    assert not_done(ExceptionGroup("", [ExceptionGroup("", [LocalError("one")]), LocalError("two")]), 8) == 8
    assert capsys.readouterr().err == "qunfs: one\n"


@pytest.mark.parametrize("other", [KeyError(), KeyboardInterrupt()])
def test_an_expected_error_hides_no_other(other: BaseException) -> None:
    assert main_error(BaseExceptionGroup("", [LocalError("one"), other])) is other
