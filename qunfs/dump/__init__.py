"""A whole namespace as one file of text lines, and such a file as a whole namespace: formats.md has the format."""
