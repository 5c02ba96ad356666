"""The only folder that knows the insides of pyfuse3 and libfuse, and the form of the kernel's messages."""

import os
import re
from typing import Final

KERNEL_RELEASE: Final = tuple(int(number) for number in re.findall(r"\d+", os.uname().release)[:2])
