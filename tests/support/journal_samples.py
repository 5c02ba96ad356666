"""Values that several tests of the mount use."""

from pathlib import Path

FIELDS = ("update_atime", "update_mtime", "update_ctime", "update_mode", "update_uid", "update_gid", "update_size")


SEALED = Path(__file__).with_name("journal-040ff6c-sealed").read_bytes()
