"""Check what scripts/setup installs and scripts/test runs, on a PATH where the installers only record their arguments."""

import shutil
import sys
from pathlib import Path

import pytest

from qunfs import native
from tests.system.packaging.environments import run

pytestmark = pytest.mark.full


COPIED = ("pyproject.toml", "setup.py", "constraints.txt", "qunfs/fuse_client/binding/hooks.c")
UTILITIES = ("bash", "cat", "dirname", "env", "grep", "mkdir", "rm", "sed", "sha256sum", "tail")
RECORD = 'echo "${0##*/} $*" >>calls'
STUBS = {
    "bin/apt-get": f"{RECORD}; echo chatter",
    "bin/id": 'echo "${USER_ID:-0}"',
    **dict.fromkeys(("bin/gcc", "bin/pkg-config", "bin/python3.11", "bin/uname", "scripts/fetch-prometheus"), ""),
    ".venv/bin/python": f"""{RECORD}
        case "$*" in *tomllib*) exec {sys.executable} "$@";; esac
        case "$*" in *--check) exit 1;; *" ${{FAILS:-nothing}} "*) echo reason; exit 1;; *pip*) echo chatter;; esac""",
}


def stub(path: Path, body: str = "") -> None:
    path.write_text(f"#!/bin/sh\n{body}\n")
    path.chmod(0o755)


@pytest.fixture
def checkout(tmp_path: Path) -> Path:
    top = tmp_path / "qunfs-main (1)"
    shutil.copytree(native.ROOT / "scripts", top / "scripts")
    script = top / "scripts/setup"
    text = script.read_text().replace("/usr/bin/python3.11 ", "")
    script.write_text(text.replace("/etc/ssl/certs/ca-certificates.crt", "."))  # keep this machine's state out
    for name in (*COPIED, *STUBS):
        (top / name).parent.mkdir(parents=True, exist_ok=True)
    for name in COPIED:
        shutil.copy(native.ROOT / name, top / name)
    for name, body in STUBS.items():
        stub(top / name, body)
    for name in UTILITIES:
        (top / "bin" / name).symlink_to(shutil.which(name))
    (top / ".venv/pyvenv.cfg").write_text(str(top / ".venv"))
    return top


def set_up(checkout: Path, *options: str, code: int = 0, **environment: str) -> tuple[str, str]:
    """Return the script's output and the calls that it made."""
    (checkout / "calls").write_text("")
    said = run(checkout / "scripts/setup", *options, code=code, PATH=str(checkout / "bin"), **environment)
    return said, (checkout / "calls").read_text()


@pytest.mark.quick
def test_tools_and_compilation_come_only_after_the_demo(checkout: Path) -> None:
    _, calls = set_up(checkout, "--for-demo")
    assert "--editable . " in calls
    assert "dev]" not in calls
    assert "build-native" not in calls
    assert "pip" not in set_up(checkout, "--for-demo")[1]
    _, calls = set_up(checkout)
    assert calls.index("uninstall --yes pyfuse3") < calls.index("dev]")
    assert "build-native --cache\n" in calls
    assert "pip" not in set_up(checkout, "--for-demo")[1] + set_up(checkout)[1]


@pytest.mark.parametrize("after_the_demo", [False, True])
def test_the_quick_tier_compiles_nothing_and_builds_pyfuse3_once(checkout: Path, after_the_demo: bool) -> None:
    calls = set_up(checkout, "--for-demo")[1] if after_the_demo else ""
    calls += set_up(checkout, "--for-quick-tests")[1]
    assert (calls.count("--wheel-dir"), calls.count("--no-compile"), calls.count("build-native")) == (1, 1, 0)
    assert "pip" not in set_up(checkout, "--for-demo")[1] + set_up(checkout, "--for-quick-tests")[1]
    assert "build-native --cache\n" in set_up(checkout, "--for-tests")[1]


def test_the_quick_tier_installs_only_pytest_unless_the_tools_are_there(checkout: Path) -> None:
    words = set(set_up(checkout, "--for-quick-tests")[1].split())
    assert {"hypothesis", "pytest", "pytest-timeout", "pytest-trio", "pytest-xdist"} <= words
    assert not words & {"check-jsonschema", "import-linter", "kubernetes-validate", "matplotlib", "mypy", "ruff"}
    assert "scripts/write-version" not in words
    assert "dev]" in set_up(checkout)[1]
    (checkout / "constraints.txt").write_text("ruff==99")
    calls = set_up(checkout, "--for-quick-tests")[1]
    assert "dev]" in calls
    assert "build-native" not in calls


def run_tests(checkout: Path, arguments: str, *installed: str, code: int = 0) -> tuple[str, list[str]]:
    """Return the output of scripts/test and the calls that it made.  A ruff outside .venv must not count."""
    for name in ("bin/ruff", *(f".venv/bin/{name}" for name in ("pytest", *installed))):
        stub(checkout / name, RECORD)
    stub(checkout / "scripts/setup", 'echo "setup $*${QUNFS_PURE:+pure}" >>calls')
    said = run(checkout / "scripts/test", *arguments.split(), code=code, PATH=str(checkout / "bin"))
    return said, (checkout / "calls").read_text().splitlines()


@pytest.mark.parametrize("arguments", ["", "--quick", "-x --repeat 20 --maxfail=2"])
def test_the_quick_tier_skips_the_checkers_that_are_missing(checkout: Path, arguments: str) -> None:
    said, (setup, *calls) = run_tests(checkout, arguments, "mypy")
    assert setup == "setup --for-quick-tests"
    assert [call.split()[0] for call in calls] == ["mypy", "pytest"]
    assert said == "test: skipping what is not installed: ruff, lint-imports; ./scripts/setup installs it\n"


def test_a_checker_can_fail_the_quick_tier(checkout: Path) -> None:
    stub(checkout / ".venv/bin/lint-imports", "echo broken; exit 3")
    assert run_tests(checkout, "", code=3)[0] == "broken\n"


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        *((tier, "setup --for-tests") for tier in ("--medium", "--full tests/net", "-x --long")),
        *((names, "setup pure") for names in ("tests/net", "-k history", "-x -khistory", "-m pure", ".")),
    ],
)
def test_other_tiers_and_named_tests_need_all_checkers(checkout: Path, arguments: str, expected: str) -> None:
    run_tests(checkout, arguments, "ruff", "mypy", code=127)
    (checkout / "calls").unlink()
    _, (setup, *calls) = run_tests(checkout, arguments, "lint-imports")
    assert setup == expected
    assert [call.split()[0] for call in calls] == ["ruff", "ruff", "mypy", "lint-imports", "lint-imports", "pytest"]


def test_pure_skips_the_compilation(checkout: Path) -> None:
    assert "build-native" not in set_up(checkout, QUNFS_PURE="1")[1]


@pytest.mark.parametrize("pure", ["", "1"])
def test_a_pure_wheel_needs_no_mypyc(pure: str) -> None:
    hook = "import build_backend; print(build_backend.get_requires_for_build_wheel())"
    said = run(sys.executable, "-B", "-c", hook, cwd=native.ROOT, PYTHONPATH="scripts", QUNFS_PURE=pure)
    assert ("mypy==" in said) != bool(pure)


@pytest.mark.quick
def test_only_the_full_tier_installs_extra_programs(checkout: Path) -> None:
    installs = [line for line in set_up(checkout)[1].splitlines() if line.startswith("apt-get install")]
    assert installs == ["apt-get install -y -q --no-install-recommends fuse3 postmark"]
    assert {"zsh", "fish", "dbench", "git", "rsync"} <= set(set_up(checkout, "--for-tests")[1].split())


def test_installers_write_to_the_log(checkout: Path) -> None:
    said, _ = set_up(checkout)
    assert [line.split()[1] for line in said.splitlines()] == ["installing", "installing", "compiling"]
    assert "chatter" in (checkout / "build/setup.log").read_text()


@pytest.mark.parametrize("failing", ["wheel", "--editable"])
def test_a_failed_step_shows_the_reason_and_is_repeated(checkout: Path, failing: str) -> None:
    said, _ = set_up(checkout, "--for-demo", code=1, FAILS=failing)
    assert "reason" in said
    assert "--editable" in set_up(checkout, "--for-demo")[1]


def test_a_user_without_sudo_needs_only_the_build_packages(checkout: Path) -> None:
    assert "cannot install fuse3 postmark" in set_up(checkout, USER_ID="1000")[0]
    assert "the full tier needs" in set_up(checkout, "--for-tests", code=1, USER_ID="1000")[0]
    (checkout / "bin/gcc").unlink()
    assert set_up(checkout, code=1, USER_ID="1000")[0].endswith("run this again: gcc libc6-dev\n")
