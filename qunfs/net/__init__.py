"""The transport between clients and servers: length-prefixed frames over TLS or Unix sockets.

Start with `reactor`, whose ``Reactor`` is the epoll event loop that owns all connections of a process.

* `handshake` sets up a connection, using `tls` for authentication and `version_negotiation` to agree on a protocol.
* `connection` sends and receives `frames` on an established ``Connection``.
* `addresses` resolves a host name; `dialling` tries each of its addresses, and `listeners` binds the local ones.
* `host_port` parses the addresses that users type, and formats addresses for messages.
* `tcp` and `unix_sockets` have the code that is specific to each of the two socket types.
* `causes` has the phrases that identify why a connection has failed.
* `limits`, `certificates` and `stop_signals` have the resource limits, key generation and signal handling.
* `blocks` has the messages of block servers.
"""
