"""Malevolent servers, for the simulation and for real processes.  One object speaks for all that collude."""

from collections import defaultdict
from hashlib import blake2b

from qunfs.registers import messages
from qunfs.registers.records import head_bytes, new_record, time_of

LIES = (
    "honest", "silent", "forgets", "oldest", "one behind", "forges", "last time", "other value", "other register",
    "refuses", "repeats", "answers ahead", "garbage", "sides with the slowest",
)  # fmt: skip
TEMPERS = ("steady", "by request", "by client", "by what is stored")
"""When they change their lie."""


class Keys:
    """Signatures that cost nothing; liars are not given a writer's."""

    def __init__(self, client=0):
        self._client = client

    def sign(self, message):
        return blake2b(message, key=b"%d" % self._client).digest()

    def verifies(self, writer, message, signature):
        return Keys(writer).sign(message) == signature


class Liars:
    def __init__(self, chance, temper, held_by_correct=lambda key: [b""]):
        self._chance = chance
        self._temper = temper
        self._held_by_correct = held_by_correct
        self._seen = defaultdict(list)
        self._lies = defaultdict(lambda: chance.choice(LIES))

    def replies(self, client, payload):
        kind, number, key, _, record = messages.parse_request_untrusted(payload)
        seen = self._seen[key]
        if record and record not in seen:
            seen.append(record)
            seen.sort()
        occasions = (0, self._chance.random(), client, (key, len(seen), kind))
        lie = self._lies[occasions[TEMPERS.index(self._temper)]]
        if lie == "silent":
            return []
        shown = b"" if kind == messages.STORE else self._shown(lie, key, seen or [b""])
        shown = shown[: head_bytes(key)] if kind == messages.TIMESTAMP else shown
        status = self._chance.randint(1, messages.OUT_OF_ORDER) if lie == "refuses" else messages.OK
        numbers = {"repeats": [number] * 4, "answers ahead": range(number, number + 4)}.get(lie, [number])
        return [messages.pack_reply(each, status, shown) for each in numbers]

    def _shown(self, lie, key, seen):
        match lie:
            case "forgets" | "answers ahead":
                return b""
            case "oldest":
                return seen[0]
            case "one behind":
                return seen[-2:][0]
            case "forges" | "repeats":
                return new_record(key, time_of(seen[-1]) + 1, 1, b"forged", Keys())
            case "last time":
                return new_record(key, 2**64 - 1, 1, b"forged", Keys())
            case "other value":
                return seen[-1] and seen[-1] + b"forged"
            case "other register":
                return max([each[-1] for other, each in self._seen.items() if other != key and each], default=b"")
            case "garbage":
                return self._chance.randbytes(self._chance.randrange(200))
            case "sides with the slowest":
                return min(self._held_by_correct(key))
        return seen[-1]
