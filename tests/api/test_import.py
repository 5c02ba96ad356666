"""`import qunfs` is cheap, and offers what it lists."""

import pkgutil
import subprocess
import sys

import pytest

import qunfs


def loaded_by(program: str) -> set[str]:
    program = f"import sys; before = set(sys.modules); {program}; print(*sys.modules.keys() - before)"
    return set(
        subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True).stdout.split()
    )


@pytest.mark.full
def test_importing_loads_no_library_and_none_of_the_parts():
    loaded = loaded_by("import qunfs; assert set(qunfs.__all__) <= set(dir(qunfs))")
    assert {name.partition(".")[0] for name in loaded} - sys.stdlib_module_names == {"qunfs"}
    ours = {name.removeprefix("qunfs.") for name in loaded if name.startswith("qunfs.")}
    assert ours == {"native", "base", "base.release"}


@pytest.mark.full
def test_no_name_needs_fuse_or_the_parser_of_commands():
    loaded = loaded_by("from qunfs import *")
    assert "trio" in loaded
    assert not loaded & {"pyfuse3", "typer", "rich", "matplotlib"}


@pytest.mark.full
def test_a_client_loads_neither_the_code_of_mounts_nor_that_which_starts_servers():
    loaded = loaded_by("from qunfs import connect, load_cluster, open_registers")
    assert "qunfs.api.client" in loaded
    assert not loaded & {"qunfs.client.delegation", "qunfs.client.blocks", "qunfs.admin.servers", "qunfs.server"}


def test_no_name_hides_a_module():
    assert not set(qunfs.__all__) & {module.name for module in pkgutil.iter_modules(qunfs.__path__)}


def test_a_misspelt_name_is_an_attribute_error():
    with pytest.raises(AttributeError, match="conect"):
        _ = qunfs.conect
