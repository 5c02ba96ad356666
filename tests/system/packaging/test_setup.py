"""Check scripts/setup and scripts/test, on a PATH where the installers and checkers only record their arguments."""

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
    **dict.fromkeys(("bin/gcc", "bin/pkg-config", "bin/python3.15", "bin/uname", "scripts/fetch-prometheus"), ""),
    ".venv/bin/python": f"""{RECORD}
        case "$*" in *tomllib*) exec {sys.executable} "$@";; esac
        case "$*" in *--check) exit 1;; esac
        case " $* " in *" ${{FAILS:-nothing}} "*) echo reason; exit 1;; *pip*) echo chatter;; esac""",
}


def stub(path: Path, body: str = "") -> None:
    path.write_text(f"#!/bin/sh\n{body}\n")
    path.chmod(0o755)


@pytest.fixture
def checkout(tmp_path: Path) -> Path:
    top = tmp_path / "qunfs-main (1)"
    shutil.copytree(native.ROOT / "scripts", top / "scripts")
    script = top / "scripts/setup"
    text = (
        script.read_text()
        .replace("/usr/{,local/}bin/python3.15 ", "")
        .replace("python=/usr/bin/python3 ", "python=absent ")
    )
    text = text.replace("/etc/ssl/certs/ca-certificates.crt", "certificates").replace(":/usr/sbin", "")
    script.write_text(text)  # keep this machine's state out
    (top / "certificates").touch()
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
    assert "build-native --strict --cache\n" in set_up(checkout, "--for-tests")[1]


def test_a_failed_compilation_stops_the_tests_but_not_a_user(checkout: Path) -> None:
    set_up(checkout, FAILS="scripts/build-native")
    set_up(checkout, "--for-tests", code=1, FAILS="scripts/build-native")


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


def test_certificates_are_wanted_only_from_apt_and_never_demanded(checkout: Path) -> None:
    (checkout / "certificates").unlink()
    assert " ca-certificates " in set_up(checkout)[1]
    (checkout / "bin/apt-get").unlink()
    assert "certificates" not in set_up(checkout)[0]


@pytest.mark.parametrize(
    ("program", "body", "named"),
    [
        ("gcc", None, "the C compiler gcc"),
        ("pkg-config", None, "pkg-config"),
        ("pkg-config", "exit 1", "libfuse 3's headers"),
        ("python3.15", "exit 1", "Python 3.15 or later (PYTHON can name it)"),
        ("python3.15", 'case "$*" in *Python.h*) exit 1;; esac', "the headers of {}"),
        ("python3.15", 'case "$*" in *ensurepip*) exit 1;; esac', "the modules venv and ensurepip of {}"),
    ],
    ids=["compiler", "pkg-config", "libfuse", "python", "headers", "venv"],
)
def test_without_apt_what_is_missing_is_named(checkout: Path, program: str, body: str | None, named: str) -> None:
    path = checkout / "bin" / program
    (checkout / "bin/apt-get").unlink()
    stub(path, body) if body else path.unlink()
    assert set_up(checkout, code=1)[0].endswith(f"run this again: {named.format(path)}\n")


def test_without_apt_only_programs_are_asked_for(checkout: Path) -> None:
    (checkout / "bin/apt-get").unlink()
    (checkout / "bin/gcc").rename(checkout / "bin/clang")
    assert "not found: fusermount3, PostMark (see docs/start/install.md)\n" in set_up(checkout, CC="clang -O1")[0]
    said, _ = set_up(checkout, "--for-tests", code=1, CC="clang")
    programs = said.splitlines()[-2].split(", ")[2:]
    assert {"setfacl", "nfs-cp"} <= set(programs)
    for name in ("fusermount3", "postmark", *programs):
        stub(checkout / "bin" / name)
    assert "without apt, the tests that need Prometheus" in set_up(checkout, "--for-tests", CC="clang")[0]


def test_an_unavailable_package_does_not_hold_back_the_others(checkout: Path) -> None:
    (checkout / "bin/gcc").rename(checkout / "gcc")
    (checkout / "bin/cp").symlink_to(shutil.which("cp"))
    stub(checkout / "bin/apt-get", f'case "$*" in *postmark*) exit 100;; *gcc*) cp gcc bin;; esac; {RECORD}')
    said, calls = set_up(checkout, "--for-demo")
    assert "going on anyway" in said
    assert "recommends fuse3\n" in calls
    assert "--editable" in calls


def test_apt_installs_the_systems_own_python_unless_that_is_too_old(checkout: Path) -> None:
    (checkout / "bin/python3.15").unlink()
    assert "recommends python3 python3-venv python3-dev " in set_up(checkout, code=1)[1]
    stub(checkout / "bin/python3", "exit 1")
    assert "recommends python3.15 python3.15-venv python3.15-dev " in set_up(checkout, code=1)[1]


def add_python(checkout: Path, name: str) -> None:
    """Add an interpreter that can make the stand-in of a virtual environment."""
    shutil.copytree(checkout / ".venv", checkout / "fresh")
    stub(checkout / name, f'[ "$2" != venv ] || {shutil.which("cp")} -r fresh .venv')


@pytest.mark.parametrize("name", ["python3.16", "python3.20"])
def test_a_newer_python_is_found_beside_an_old_one(checkout: Path, name: str) -> None:
    add_python(checkout, f"bin/{name}")
    shutil.rmtree(checkout / ".venv")
    (checkout / "bin/python3.15").unlink()
    stub(checkout / "bin/python3", "exit 1")
    assert f"creating .venv with {checkout}/bin/{name}\n" in set_up(checkout)[0]


def test_the_python_that_was_named_replaces_the_environment_and_stays(checkout: Path) -> None:
    add_python(checkout, "mine")
    set_up(checkout)
    assert f"creating .venv with {checkout}/mine\n" in set_up(checkout, PYTHON=str(checkout / "mine"))[0]
    assert "pip" not in set_up(checkout)[1]
    said, calls = set_up(checkout, code=1, PYTHON="absent")
    assert (said, calls) == ("setup: PYTHON=absent is not Python 3.15 or later; name another, or unset it\n", "")
