"""A type for the tests, with methods that keep the rules and methods that break them."""

import contextlib
import os
import random
import sys
import time

import qunfs

shelf = qunfs.ObjectType("shelf")
calls = 0


@shelf.query
def contents(state):
    return dict(state)


@shelf.update
def put(state, key, value=None):
    state[key] = value


@shelf.update
def append(state, item):
    state.setdefault("items", []).append(item)
    return len(state["items"])


@shelf.update
def take(state, key):
    return state.pop(key), list(state)


@shelf.update
def swap(state, old, new):
    state[new] = state.pop(old)
    return [list(state), len(state), old in state]


@shelf.update
def clear(state):
    state.clear()


@shelf.query
def sneak(state):
    state["touched"] = True


@shelf.query
def whose(state):
    return os.getpid()


@shelf.update
def two_faced(state):
    """Server 0 lies."""
    state["n"] = state.get("n", 0) + (7 if "/servers/0/" in __file__ else 1)
    return state["n"]


@shelf.update
def toss(state):
    state["coins"] = [*state.get("coins", []), random.randrange(2)]
    return state["coins"]


@shelf.update
def dawdle(state, seconds):
    global calls
    calls += 1
    time.sleep(seconds)
    return append(state, seconds)


@shelf.update
def careless(state):
    try:
        return state["a"]
    except Exception:
        return "all is well"


@shelf.update
def misbehave(state, how):
    global calls
    state["touched"] = True
    match how:
        case "raise":
            return 1 / 0
        case "exit":
            sys.exit(3)
        case "recurse":
            return misbehave(state, how)
        case "spin":
            while True:
                pass
        case "spin in the store":
            while True:
                len(state)
        case "spin and catch all":
            for _ in range(2):
                with contextlib.suppress(BaseException):
                    while True:
                        pass
        case "return a set":
            return {1}
        case "store a huge number":
            state["n"] = 1 << 64
        case "store too much":
            state.update({str(key): bytes(60_000) for key in range(5)})
        case "return too much":
            return bytes(70_000)
        case "use a number as key":
            state[1] = 1
        case "answer at random":
            return random.random()
        case "store its process":
            state["pid"] = os.getpid()
        case "count its calls":
            calls += 1
            state["calls"] = calls
    return None
