"""The advice does not depend on the words of any message.

A second process loads the source with each sentence replaced by another word, even where two were the same.
"""

import ast
import json
import re
import subprocess
import sys
from dataclasses import replace
from importlib.machinery import SourceFileLoader
from itertools import count, product
from pathlib import Path

import pytest

REWORDED = re.compile(
    r"/qunfs/(admin/(health/\w+|upgrade|lost_folders)|cli/(remedies|replica_view)|host/disks"
    r"|base/(paths|steps)|net/causes)\.py$"
)
CODES = {"not running", "wrong certificate", "another cluster.toml", "unknown host", "timed out"}
"""Values in the JSON, and the system's words."""
COMMAND = re.compile(r"qunfs [a-z ]+ /[^\s,;]+(?: \d| FILE| rescue| --[a-z-]+)*|rm -f|kill -\w+")


class Rewording(ast.NodeTransformer):
    numbers = count()

    def visit_ClassDef(self, node):
        return node if node.name == "Do" else self.generic_visit(node)  # It holds the commands.

    def visit_keyword(self, node):
        return node if node.arg == "argument" else self.generic_visit(node)

    def visit_Constant(self, node):
        if isinstance(node.value, str) and re.search(r"\w | \w", node.value) and node.value not in CODES:
            node.value = node.value if node.value.startswith("rm -f") else f" <{next(self.numbers)}> "
        return node


def reword_all():
    def get_code(loader, name):
        if not REWORDED.search(loader.path):
            return usual(loader, name)
        return compile(Rewording().visit(ast.parse(Path(loader.path).read_text())), loader.path, "exec")

    assert not any(REWORDED.search(getattr(one, "__file__", None) or "") for one in sys.modules.values())
    usual = SourceFileLoader.get_code
    SourceFileLoader.get_code = get_code
    from qunfs.protocol.replica import namespace_loss

    namespace_loss.SUMMARY = " <lost> "  # Its module may be compiled, and then has no source to rewrite.


def views(made):
    from qunfs.host import disks
    from qunfs.net import causes
    from tests.support.health_views import CASES, FAULTS, view_of, view_with

    for pair in product(FAULTS, repeat=2):
        yield view_with(made, dict(enumerate(pair, 1)))
    for name, fault in product(("empty", "link"), FAULTS):
        view = view_with(made, {1: fault, 2: "late"})
        view.missing_disks[2] = disks.why_missing(made, made.directory / name / "2" / "data")
        yield view
    for case, down in product(CASES.values(), ({}, {4: None, 5: None})):
        if "resize" not in case:
            yield view_of(made, **case | {"replicas": case.get("replicas", {}) | down})
    for reason in (causes.NO_ANSWER, causes.OTHER_PROTOCOL, causes.MALFORMED):
        view = view_of(made, {1: None, 2: None})
        view.status.why = {1: reason, 2: reason}
        view.rows = [{"server": server, "state": "silent", "pid": 1} for server in range(made.n)]
        yield view


def advice(directory):
    """Return the actions, the commands and the number of lines for many views, and all of their text."""
    from qunfs import cluster
    from qunfs.admin.health.advice import advised
    from qunfs.cli.remedies import causes
    from qunfs.cli.replica_view import problem_lines

    made = cluster.load(directory)
    found = []
    texts = set()
    for view, volume, advise in product(views(made), (None, 1), (advised, causes)):
        view.client = replace(made.client(), volume=volume)
        found.append(len(list(problem_lines(problems := advise(view)))))
        for one in problems:
            steps = [[step.action.name, step.server, bool(step.condition)] for step in one.steps]
            found.append([one.code.name, one.server, steps, COMMAND.findall(one.remedy)])
            texts.update(text for step in one.steps for text in (one.summary, step.words, step.condition) if text)
    return found, sorted(texts)


@pytest.mark.full
def test_every_message_can_be_reworded(tmp_path):
    from qunfs import cluster
    from tests.support.health_views import CASES

    made = cluster.create(tmp_path / "c", clients=1, contents="replicated")
    made.data_directory(0).with_suffix(".mounted").touch()
    for name in ("empty", "link"):
        (made.directory / name / "2").mkdir(parents=True)
    (made.directory / "link/2/data").symlink_to(tmp_path / "gone")
    command = [sys.executable, "-m", "tests.admin.health.test_rewording", made.directory]
    printed = subprocess.run(command, cwd=Path(__file__).parents[3], stdout=subprocess.PIPE, check=True).stdout
    (usual, usual_texts) = advice(made.directory)
    (reworded, texts) = json.loads(printed)
    assert reworded == usual
    kept = [text for text in set(texts) & set(usual_texts) if re.search("[a-z] [a-z]+ [a-z]", text)]
    assert kept == [CASES["UNAVAILABLE"]["probe"].failure]


if __name__ == "__main__":
    reword_all()
    print(json.dumps(advice(Path(sys.argv[1]))))
