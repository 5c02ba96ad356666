"""Every difference from a recorded release that is allowed.  One that no longer occurs fails the tests.

Each entry maps a difference to its reason, followed by the releases that it concerns.  Users need to know of it, so
CHANGELOG.md has the upgrade step.
"""

COMMANDS = {}
KEYS = {}
NEWEST = "a Cluster that a program constructs has the newest protocol, like one that it creates"
PYTHON = {
    f"{name}: protocol has another default": (NEWEST, "d604641e") for name in ("qunfs:Cluster", "qunfs.cluster:Cluster")
}
SCENARIO = {}


def of(release, part):
    return sorted(difference for difference, (_, *releases) in part.items() if release in releases)
