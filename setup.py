"""Build steps that pyproject.toml cannot express.

They add the version, the compiled code, the manual, man pages and shell completion.
"""

import os
import runpy
import shutil
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

from setuptools import setup
from setuptools.command.bdist_wheel import bdist_wheel
from setuptools.command.editable_wheel import editable_wheel

NATIVE = runpy.run_path("qunfs/native.py")
HOOKS = runpy.run_path("qunfs/fuse_client/binding/hooks_library.py")


class Wheel(bdist_wheel):
    """Build a wheel with the manual, completions and, if possible, compiled code.  Not used for editable installs."""

    def run(self) -> None:
        root = Path(self.bdist_dir)
        subprocess.run([sys.executable, "scripts/build-share", root / self.data_dir / "data" / "share"], check=True)
        if os.environ.get(NATIVE["PURE"]) or subprocess.call([sys.executable, "scripts/build-native"]) != 0:
            print("qunfs: this wheel is pure Python: it does the same as a compiled one, more slowly", file=sys.stderr)
        else:
            digest = NATIVE["digest"]()
            without_mark = shutil.ignore_patterns(NATIVE["STRICT_MARK"])
            shutil.copytree(NATIVE["BUILDS"] / digest, root / NATIVE["IN_WHEEL"] / digest, ignore=without_mark)
            self.has_compiled_code()
        if build_hooks(root / "qunfs" / "fuse_client" / "binding"):
            self.has_compiled_code()
        super().run()

    def has_compiled_code(self) -> None:
        """Mark the wheel as platform-specific."""
        self.root_is_pure = False
        self.distribution.has_ext_modules = lambda: True


def build_hooks(folder: Path) -> bool:
    """Compile the C library that mounts need, and return whether that worked.  Servers and the API do not need it."""
    try:
        folder.mkdir(parents=True, exist_ok=True)
        HOOKS["build"](folder)
    except OSError as error:
        print(f"qunfs: this build cannot mount ({error}); install gcc, pkg-config and libfuse3-dev", file=sys.stderr)
        return False
    return True


class EditableWheel(editable_wheel):
    """An editable install that compiles the mount's C library now, since the user who mounts may lack write access."""

    def run(self) -> None:
        build_hooks(Path("qunfs/fuse_client/binding"))
        super().run()


subprocess.run([sys.executable, "scripts/write-version"], check=True)
# MANIFEST.in lists the files. setuptools-scm also queries git, and would abort in a repository owned by another user.
os.environ["SETUPTOOLS_SCM_IGNORE_DUBIOUS_OWNER"] = "1"

# Build in a fresh directory, because stale files in build/lib would end up in the next wheel.
with TemporaryDirectory() as scratch:
    setup(
        cmdclass={"bdist_wheel": Wheel, "editable_wheel": EditableWheel},
        options={"build": {"build_base": scratch}},
    )
