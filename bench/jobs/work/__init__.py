"""Jobs that time everyday programs, such as tar, git, make and rsync, on a tree of files.

Read :mod:`steps` first, which lists the commands.  :mod:`reference` makes their input, with :mod:`tree`, and knows
their right results.  :mod:`job` times them.  :mod:`shell` runs a command, and :mod:`programs` has those in Python.
"""
