"""The only package that depends on the internals of pyfuse3 and libfuse, and on the kernel's message formats.

Start at ``handlers``, where :class:`Handlers` is the base class of the file system.

* ``session``, ``hooks_library``, ``hooks.c``: start a session, with C hooks that capture what pyfuse3 does not pass on
* ``request_loop``: wait for the next request with little overhead
* ``attributes``: convert attributes for the kernel
* ``interrupts``: abort requests after a fatal signal or a timeout
* ``notifications``, ``notifier``: invalidate the kernel's caches from a helper process
* ``touches``: make the kernel ask for a file's size, through that process
"""

import os
import re
from typing import Final

KERNEL_RELEASE: Final = tuple(int(number) for number in re.findall(r"\d+", os.uname().release)[:2])
"""The running kernel's major and minor version, such as (6, 1)."""
