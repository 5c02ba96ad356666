"""Every difference from a release that is allowed, with its reason.  One that no longer occurs fails the tests."""

NEVER_WORKED = "PostMark counts in an int of C, and twice as many entries as files must fit into memory"
LONGER = "51d6617 has one more field, and a tuple cannot unpack to both lengths"
ONE_MORE_TIME = "the default is written with keep_max_s, which is new; the other times are as they were"
RENAMED = "status, fromdir_wcc, todir_wcc, replaced, replaced_attributes, moved, moved_attributes"
SET = "mode, uid, gid, size, atime, mtime, wrote, store, generation"

COMMANDS = {
    "qunfs demo --files: at most 2147483647": (NEVER_WORKED, "4934f9b", "51d6617"),
    "qunfs bench postmark --files: at most 2147483647": (NEVER_WORKED, "4934f9b", "51d6617"),
    "qunfs bench contents --files: at most 2147483647": (NEVER_WORKED, "51d6617"),
}
KEYS = {}
PYTHON = {
    f"qunfs.nfs.types:RENAME3res unpacks to: was {RENAMED}, is {RENAMED}, unfit": (LONGER, "4934f9b"),
    f"qunfs.nfs.types:sattr3 unpacks to: was {SET}, is {SET}, when": (LONGER, "4934f9b"),
    **{
        f"{name}: times has another default": (ONE_MORE_TIME, "7074c879")
        for name in ("qunfs.cluster:Cluster", "qunfs.cluster:create", "qunfs:Cluster", "qunfs:create_cluster")
    },
}
SCENARIO = {}


def of(release, part):
    return sorted(difference for difference, (_, *releases) in part.items() if release in releases)
