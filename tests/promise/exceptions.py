"""Every difference from a release that is allowed, with its reason.  One that no longer occurs fails the tests."""

NEVER_WORKED = "PostMark counts in an int of C, and twice as many entries as files must fit into memory"

COMMANDS = {
    "qunfs demo --files: at most 2147483647": (NEVER_WORKED, "4934f9b", "51d6617"),
    "qunfs bench postmark --files: at most 2147483647": (NEVER_WORKED, "4934f9b", "51d6617"),
    "qunfs bench contents --files: at most 2147483647": (NEVER_WORKED, "51d6617"),
}
PYTHON = {}
SCENARIO = {}


def of(release, part):
    return sorted(difference for difference, (_, *releases) in part.items() if release in releases)
