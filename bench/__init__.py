"""The first release's name of ``qunfs.bench``, where the code is; see docs/decisions/0010."""

from qunfs.old_names import forward

forward(__name__)
