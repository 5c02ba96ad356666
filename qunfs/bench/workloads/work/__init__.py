"""Real programs as a benchmark.

:mod:`tree` generates what they work on, :mod:`steps` says what is run and what must come of it, :mod:`shell` runs it,
and :mod:`turns` measures it on mounts, on a passthrough and on the directory beneath.  :mod:`reading` measures
mounts that read what another has written, if need be behind the delay of a :mod:`line`.
"""
