"""The transport between clients and servers: length-prefixed frames over TLS or Unix sockets.

Start with `reactor`, whose ``Reactor`` is the epoll event loop that owns all connections of a process.

* `handshake` sets up a connection, using `tls` for authentication and `introductions` for version negotiation.
* `connection` sends and receives `frames` on an established ``Connection``.
* `tcp` and `local` have the socket handling for TCP and for Unix sockets.
* `limits`, `certificates` and `stopping` have the resource limits, key generation and signal handling.
"""
