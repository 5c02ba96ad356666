"""Frames over TLS or Unix sockets, and the reactor that serves them."""
