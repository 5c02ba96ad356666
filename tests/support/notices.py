"""Status notices with any fields, as another release or a lying client may write them."""

import json
import time

from qunfs.maintenance.upkeep import notices


async def post_fields(registers, name, client, fields):
    text = json.dumps({"client": client, "at": int(time.time()), **fields}).encode()
    await registers.write(name, registers.signatures.sign(notices._signed(name, text)) + text)
