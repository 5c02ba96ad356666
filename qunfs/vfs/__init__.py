"""The file layer under both front ends: open files, their contents and caches, and write-back.  Begin at ``layer``."""
