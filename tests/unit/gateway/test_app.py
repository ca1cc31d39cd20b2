"""What stands between the dialects and the switchboard."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from cyxnode.gateway.app import Office
from cyxnode.gateway.door.budgets import Budgets
from cyxnode.gateway.door.keys import Keys
from cyxnode.gateway.lines.spoken import Asked, Said, Spoken
from cyxnode.protocol.inference import InferTask
from cyxnode.protocol.units import JobId, MicroCyx, NodeId


class Board:
    """Remembers the salts of what it is asked."""

    def __init__(self) -> None:
        self.salts = list[str]()

    async def answer(self, asked: Asked, spoken: Spoken) -> Said:
        self.salts.append(asked.task.salt)
        return Said("", 1, 1, "end", "", MicroCyx(0), JobId(b""), NodeId(b""))


async def test_no_key_can_find_out_by_the_clock_what_others_have_asked(tmp_path: Path) -> None:
    keys, nobody, board = Keys(tmp_path), Any, Board()
    office = Office(nobody, board, Budgets(keys), nobody)  # type: ignore[arg-type]
    for name in "laptop", "phone":
        keys.add(name)
    for key in keys.all() * 2:
        await office.answer(key, Asked("sim", InferTask(prompts=("Hello",))), Spoken((), print))
    laptop, phone, *again = board.salts
    assert again == [laptop, phone] and laptop != phone
