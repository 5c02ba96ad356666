"""The phrases that identify why a connection has failed.

Replicas send these reasons to clients of any release, so the phrases serve as codes and must stay as they are.  The
words around them are free to change.
"""

from typing import Final

NO_ANSWER: Final = "no answer"
OTHER_PEER: Final = "shows the certificate of"
STRANGER: Final = "certificate is not in the cluster"
KEYS_REFUSED: Final = ("alert unknown ca", "alert bad certificate", "alert certificate unknown", "alert decrypt error")
"""The alerts with which a peer refuses our certificate, as ``tls`` spells the codes in ``SSLError.reason``."""
OTHER_PROTOCOL: Final = "speaks another protocol"
UNKNOWN_HOST: Final = "cannot look up the name"
NO_NAME_SERVICE: Final = "no name server replies"
MALFORMED: Final = "malformed message"
