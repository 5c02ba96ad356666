"""The comparisons report each kind of break, and let additions pass."""

from typing import Annotated

import pytest
import typer

from qunfs import cluster
from tests.compat.promise import commands, keys, names, scenario, signatures
from tests.compat.promise.records import read

HEAD = "from dataclasses import dataclass\nfrom enum import Enum\nfrom typing import NamedTuple\n"
FIELDS = "@dataclass\nclass f:\n "


def lines_of(source):
    space = {"__name__": __name__}
    exec(HEAD + source, space)  # noqa: S102
    return signatures.describe("f", space["f"])


@pytest.mark.parametrize(
    ("old", "new", "said"),
    [
        ("def f(a, b=1): ...", "def f(a, b=1, c=2, *, d=3): ...", []),
        ("def f(a, /, *, b): ...", "def f(x, b=1): ...", []),
        ("def f(a, b): ...", "def f(b, a): ...", ["f: a has moved", "f: b has moved"]),
        ("def f(a, b=1): ...", "def f(a, c=0, b=1): ...", ["f: b has moved"]),
        ("def f(a): ...", "def f(*, a): ...", ["f: a has moved"]),
        ("def f(a): ...", "def f(a, /): ...", ["f: a is gone", "f: a is new and required"]),
        ("def f(a=1): ...", "def f(b=1): ...", ["f: a is gone"]),
        ("def f(a=1): ...", "def f(a=2): ...", ["f: a has another default"]),
        ("def f(a=1): ...", "def f(a): ...", ["f: a has lost its default"]),
        ("def f(a): ...", "def f(a, *, b): ...", ["f: b is new and required"]),
        ("def f(*rest): ...", "def f(): ...", ["f: takes no further arguments any more"]),
        ("def f(*rest): ...", "def f(a=0, *rest): ...", ["f: a takes one of the further arguments"]),
        ("def f(): ...", "async def f(): ...", ["f: was def(), is async def()"]),
        ("class f:\n def g(self, a): ...", "class f: ...", ["f.g: gone"]),
        ("class f:\n def __init__(self): self.a = 1", "class f: ...", ["f.a: gone"]),
        ("class f:\n a = property()", "class f:\n def a(self): ...", ["f.a: was value, is def()"]),
        (FIELDS + "a: int = 0", FIELDS + "b: int = 0\n a: int = 0", ["f: a has moved"]),
        ("class f(Enum):\n A = 1\n B = 2", "class f(Enum):\n A = 2", ["f.A: was = 1, is = 2", "f.B: gone"]),
        ("class f(OSError): ...", "class f(Exception): ...", ["f is OSError: gone"]),
        (
            "class f(NamedTuple):\n a: int",
            "class f(NamedTuple):\n a: int\n b: int = 0",
            ["f unpacks to: was a, is a, b"],
        ),
    ],
)
def test_python(old: str, new: str, said: list[str]) -> None:
    assert list(signatures.breaks(lines_of(old), lines_of(new))) == said


@pytest.mark.pure
def test_a_changed_function_of_the_product_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    before = names.described()  # This also keeps the package from caching the patched function.
    monkeypatch.setattr("qunfs.cluster.load", lambda mode, directory: None)
    monkeypatch.setattr(cluster, "__all__", [name for name in cluster.__all__ if name != "Genesis"])
    found = set(signatures.breaks(before, names.described()))
    assert {"qunfs.cluster:load: directory has moved", "qunfs.cluster:Genesis: gone"} <= found


def entries_of(function):
    app = typer.Typer(add_completion=False)
    app.command()(function)
    return commands.of_typer("x", app)


def released(path: str, wait: Annotated[int, typer.Option("--wait", "-w", min=1)] = 5, force: bool = False):
    """Exit codes: 0 done, 4 in part."""


def grown(
    where: str,
    more: Annotated[str, typer.Argument()] = "",
    wait: Annotated[float, typer.Option("--wait", "-w")] = 5,
    force: bool = False,
    new: int = 0,
):
    """Exit codes: 0 done, 4 in part, 8 not."""


def broken(path: int, more: str, wait: Annotated[int, typer.Option("--wait", min=2, max=9)] = 6):
    """Exit codes: 0 done."""


def test_a_command_may_grow() -> None:
    assert list(commands.breaks(entries_of(released), entries_of(grown))) == []


def test_what_a_command_has_lost_is_reported() -> None:
    assert list(commands.breaks(entries_of(released), entries_of(broken))) == [
        "x: exits without [4]",
        "x #1: took text, takes integer",
        "x --wait: default 6, not 5",
        "x --wait: at least 2",
        "x --wait: at most 9",
        "x -w: gone",
        "x --force: gone",
        "x --no-force: gone",
        "x #2: new and required",
    ]


@pytest.mark.parametrize(
    ("name", "change", "said"),
    [
        ("qunfs up --durability", {"choices": ["sync"]}, "choices without ['async']"),
        ("qunfs bench counter --clients", {"accepts": commands.TEXTS[2:]}, "accepts without ['1']"),
        ("qunfs mount -o", {"many": False}, "taken only once"),
        ("qunfs mount --client", {"required": True}, "required"),
        ("-o nocto", {"means": {}}, "means {}, not {'nocto': True}"),
    ],
)
def test_a_narrower_option_is_reported(name: str, change: dict, said: str) -> None:
    recorded = read("d604641e", "commands")
    assert list(commands.breaks(recorded, recorded | {name: recorded[name] | change})) == [f"{name}: {said}"]


def test_a_lost_key_and_another_type_are_reported() -> None:
    def facts(value):
        return {key: [kind] for key, kind in scenario.keys_of(value)}

    old = {"n": 6, "replicas": [{"pid": 1}]}
    new = {"n": "6", "replicas": [{"process": 1}]}
    assert list(scenario.breaks(facts(old), facts(new))) == [
        ".n: was ['number'], is ['string']",
        ".replicas[].pid: gone",
    ]


def test_another_label_and_another_type_of_metric_are_reported() -> None:
    def facts(page):
        return {name: [kind] for name, kind in scenario.metrics_of(page)}

    old = '# TYPE a gauge\na 1\n# TYPE b gauge\nb{server="0"} 1\n'
    new = 'a 1\n# TYPE b gauge\nb{replica="0"} 1\n'
    assert list(scenario.breaks(facts(old), facts(new))) == ["a{}: was ['gauge'], is ['unknown']", "b{server}: gone"]


@pytest.mark.parametrize(
    ("file", "source", "said"),
    [
        ("elsewhere.py", "told = {'b': 1, 'new': 2}\ntold['a'] = 0", []),
        ("cli/old.py", "def f(): return {'a': 0, 'renamed': 1}", ["qunfs/cli/old.py:1:16: without ['b']"]),
    ],
)
def test_keys_may_move_but_not_go(tmp_path, file: str, source: str, said: list[str]) -> None:
    old = tmp_path / "qunfs/cli/old.py"
    old.parent.mkdir(parents=True)
    old.write_text("def f(): return {'a': 0, 'b': 1}")
    recorded = keys.described(tmp_path)
    old.unlink()
    (tmp_path / "qunfs" / file).write_text(source)
    assert list(keys.breaks(recorded, tmp_path)) == said
