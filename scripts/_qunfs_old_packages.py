"""Lets ``server``, ``bench`` and ``fuse_client`` mean qunfs's where nobody else has a module of that name.

setup.py installs this with a .pth file.  Every Python of the environment loads it, so it loads nothing, not even qunfs.
"""

import sys


class _LastResort:
    def find_spec(self, name, path=None, target=None):
        if name not in ("server", "bench", "fuse_client"):
            return None
        later = sys.meta_path[sys.meta_path.index(self) + 1 :]  # those of editable installs, for example
        if any(hasattr(finder, "find_spec") and finder.find_spec(name, path, target) for finder in later):
            return None
        from importlib.machinery import ModuleSpec

        return ModuleSpec(name, self, is_package=True)

    def create_module(self, _spec):
        return None

    def exec_module(self, module):
        from qunfs.compat.old_names import forward

        forward(module.__name__)


sys.meta_path.append(_LastResort())
