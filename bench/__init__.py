"""The first release's name of ``qunfs.bench``, where the code is; see decisions.md, "One package"."""

from qunfs.compat.old_names import forward

forward(__name__)
