"""What differs from a plain directory where Linux has mounted ``qunfs nfs``; docs/guides/nfs.md says the same."""

from typing import Final

from tests.system.posix.differences import Difference

_OF_ANY_SERVER: Final = (
    Difference(
        "A file that is removed while open keeps a link until it is closed.",
        "Servers know of no open files, so the client renames it to `.nfs` and a number.",
        (
            ("removed_files", "attributes"),
            ("removed_files", "opening_it_again"),
            ("removed_files", "giving_it_a_name_is_refused"),
        ),
    ),
    Difference(
        "A removed directory is stale (ESTALE), even while it is open or a working directory.",
        "Its handle names nothing any more.",
        (
            ("rmdir", "open_directory_lives_on_empty"),
            ("rmdir", "open_directory_can_still_be_changed"),
            ("rmdir", "working_directory"),
            ("link", "into_a_removed_directory"),
        ),
    ),
    Difference(
        "A descriptor loses its rights when the mode changes, unless its user owns the file.",
        "Servers check each call.",
        (
            ("open", "what_was_opened_for_writing_stays_writable"),
            ("truncate", "descriptor_outlives_permission"),
            ("readdir", "permission_counts_at_open"),
        ),
    ),
    Difference(
        "A directory that may be read but not searched lists names without types.",
        "Types travel with attributes, which need permission to search.",
        (("readdir", "who_may_only_read_sees_names_and_types"),),
    ),
    Difference(
        "There are no extended attributes besides ACLs (EOPNOTSUPP).",
        "Version 3 has none, and ACLs have a protocol of their own.",
        (
            ("xattr", "set_good_paths"),
            ("xattr", "get_good_paths"),
            ("xattr", "follows_links"),
            ("xattr", "set_search"),
            ("xattr", "get_search"),
            ("xattr", "remove_search"),
            ("xattr", "remove_read_only"),
            ("xattr", "life"),
            ("xattr", "reading_moves_nothing"),
            ("xattr", "descriptors_and_links"),
            ("xattr", "creating_and_replacing"),
            ("xattr", "creating_in_what_may_only_be_written"),
            ("xattr", "missing_attribute"),
            ("xattr", "name_spaces"),
            ("xattr", "sizes"),
            ("xattr", "too_many"),
            ("xattr", "permission"),
            ("xattr", "sticky_directories_are_their_owners"),
            ("xattr", "trusted_attributes_are_the_superusers"),
            ("xattr", "security_attributes"),
            ("removed_files", "extended_attributes"),
        ),
    ),
    Difference(
        "`renameat2` refuses all flags (EINVAL).",
        "RENAME has none.",
        (
            ("renameat2", "exchange_needs_write_in_parent"),
            ("renameat2", "noreplace_needs_write_in_parent"),
            ("renameat2", "noreplace"),
            ("renameat2", "exchange"),
            ("renameat2", "exchange_of_contents_and_trees"),
            ("renameat2", "exchanged_directories_must_be_writable"),
            ("renameat2", "exchange_and_sticky_parents[own file]"),
            ("renameat2", "exchange_and_sticky_parents[own directory]"),
        ),
    ),
    Difference(
        "`fallocate` and `O_TMPFILE` fail with EOPNOTSUPP, and `SEEK_HOLE` finds only the end.",
        "Version 3 has no such procedures.",
        (
            ("fallocate", "fallocate"),
            ("fallocate", "keeping_the_size"),
            ("fallocate", "punching_holes"),
            ("open", "unnamed_file"),
            ("lseek", "hole_is_found"),
        ),
    ),
    Difference(
        "A write that the server refuses fails only at `fsync` or `close`.",
        "The client sends it later.",
        (("read_write", "too_far"),),
    ),
    Difference(
        "Reading moves no access time, and using a fifo moves no time.",
        "The server keeps no access times, and hears nothing of pipes.",
        (
            ("read_write", "reading_moves_atime"),
            ("readdir", "moves_atime"),
            ("symlink", "readlink_moves_atime"),
            ("symlink", "following_moves_atime"),
            ("read_write", "fifo_times"),
        ),
    ),
    Difference(
        "`chown(-1, -1)` and truncating to the same size may leave times and set-id bits as they are.",
        "The client does not send what seems to change nothing.",
        (
            ("chown", "by_the_owner[alice-(-1,-1)-True]"),
            ("chown", "nothing_by_others"),
            ("open", "truncation_clears_set_id_bits"),
            ("stat", "ctime_always_moves_forward"),
            ("truncate", "to_the_same_size_moves_the_times[truncate]"),
        ),
    ),
    Difference(
        "A write through a shared mapping clears set-id bits.",
        "To a server it is a WRITE like any other.",
        (("mmap", "set_id_bits_stay"),),
    ),
    Difference(
        "Whoever may write a file may set just one of its times to now.",
        "Servers treat that like setting both.",
        (("utimensat", "others_set_no_times"),),
    ),
    Difference(
        "Times before 1970 become 1970.",
        "Version 3 counts seconds without a sign.",
        (("utimensat", "range[-1]"), ("utimensat", "range[-2147483647]")),
    ),
    Difference(
        "`pathconf` tells 127 for `_PC_LINK_MAX`.",
        "glibc does not ask the server.",
        (("statvfs", "link_max"),),
    ),
)
"""nfs-ganesha fails each of these tests at the same line."""

_OF_OURS: Final = (
    Difference(
        "A listing gives `..` the type `DT_UNKNOWN`.",
        "READDIRPLUS leaves out the parent's attributes, which RFC 1813 permits.",
        (("readdir", "entries"),),
    ),
)

NFS_DIFFERENCES: Final = _OF_ANY_SERVER + _OF_OURS
"""These tests must fail."""

NFS_UNCERTAIN: Final = (
    Difference(
        "The time of a change may lie in the client's past or future.",
        "It comes from the server's clock.",
        (("utimensat", "now"),),
    ),
)
"""These may pass."""
