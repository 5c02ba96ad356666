"""A whole namespace as one file of text lines, and such a file as a whole namespace: backup.md has the format."""
