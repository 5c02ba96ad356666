"""Import hook that maps ``server``, ``bench`` and ``fuse_client`` to qunfs's packages, unless other modules exist.

setup.py installs it with a .pth file.  Every Python process in the environment loads it, so at startup it imports
nothing but ``sys``, not even qunfs.
"""

import sys


class _LastResort:
    def find_spec(self, name, path=None, target=None):
        if name not in ("server", "bench", "fuse_client"):
            return None
        # Later finders, such as those of editable installs, take precedence.
        later = sys.meta_path[sys.meta_path.index(self) + 1 :]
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
