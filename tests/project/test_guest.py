"""The virtual machine in which tests run other kernels."""

import pytest

from tests.support.guest import booted

pytestmark = pytest.mark.long


def test_a_script_arrives_whole_while_background_programs_end() -> None:
    text = "0123456789" * 1000
    with booted() as guest:
        guest.run("while :; do (true &); done &")
        assert guest.run(f"echo {text}") == f"{text}\n"
