"""This benchmark measures what a resize costs the command and the programs on a mount."""
