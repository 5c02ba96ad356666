"""``qunfs bench work``: time everyday programs such as tar, git, make and rsync on a tree of files.

Read :mod:`steps` first: it defines each command (a ``Step``) and its expected result (in a ``CommandWorkload``).
:mod:`tree` generates the input, and :mod:`shell` runs the commands.  :mod:`runner` times them on qunfs mounts, on a
FUSE passthrough and on its backing directory.  :mod:`reading` times mounts that read another mount's files, optionally
with the network delay that :mod:`line` adds.  :mod:`everyday` runs other jobs in the same way.
"""
