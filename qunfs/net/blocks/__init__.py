"""The protocol between block servers and their clients (docs/internals/blocks.md).

* ``messages`` has the requests and replies.  Read it first.
* ``names`` derives a block's name from its bytes.
* ``placing`` chooses the servers for a block, and decides which of their refusals to believe.
"""
