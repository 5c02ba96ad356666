"""The program PostMark, what it does, and its runs through the kernel: ``qunfs bench postmark``."""
