"""``qunfs bench postmark --directory`` says what it measured."""

import subprocess

import pytest

from tests.support.commands import here
from tests.support.programs import needs


@pytest.mark.full
@needs("postmark")
def test_the_file_system_behind_a_directory_is_named(tmp_path):
    code, said = here(
        "bench", "postmark", "--files", 20, "--transactions", 20, "--attempts", 1, "--directory", tmp_path
    )
    found = subprocess.check_output(["findmnt", "-no", "FSTYPE,TARGET", "-T", tmp_path], text=True)
    assert code == 0
    assert " ".join(found.splitlines()[-1].split()) in said.replace(" file system at", "")
    assert "client us" not in said
