"""This benchmark measures what a snapshot costs its taker, the disks and other work."""
