"""`sweep_of_trl`: four learning rates of the README's job in one command, against four runs of TRL, by the clock.

The network is that of `wall_clock.py`: one provider computes the runs in turn, and its juror shares its cores. The
cache of captures starts empty. A sweep needs a validation set, so both sides also evaluate on the file's first four
chats after each epoch. Two runs of TRL come before the sweep, and two after it. The figure comes from one run.
"""

from __future__ import annotations

import json
import shutil
import time
from pathlib import Path

from quote import DATA, finetune, new_network

from cyxnode.client.training.captures.store import CACHE_FOLDER

from .wall_clock import give_nodes_the_model, time_trl

RATES = (5e-5, 1e-4, 2e-4, 4e-4)
VALIDATION_CHATS = 4


def measure(rates: tuple[float, ...] = RATES, steps: int | None = None) -> dict[str, float]:
    """Return the ratio and both times. With `steps`, each run ends early."""
    with new_network() as home:
        give_nodes_the_model(home)
        validation = home / "validation.jsonl"
        validation.write_text("\n".join(DATA.read_text().splitlines()[:VALIDATION_CHATS]))

        def time_runs(rates: tuple[float, ...]) -> float:
            return sum(time_trl(home / f"trl{rate}", rate=rate, steps=steps, validation=validation) for rate in rates)

        trl_s = time_runs(rates[::2])
        shutil.rmtree(home / CACHE_FOLDER, ignore_errors=True)
        options = ["--lr", ",".join(map(str, rates)), "--validation", str(validation)]
        start_s = time.monotonic()
        sweep = finetune(home, *options, *(("--max-steps", str(steps)) if steps else ()))
        sweep_s = time.monotonic() - start_s
        adapters = [Path(run["files"]["adapter"], "adapter_model.safetensors") for run in sweep["runs"]]
        if len(adapters) != len(rates) or not all(map(Path.exists, adapters)):
            raise RuntimeError(f"the sweep did not end as ordered: {json.dumps(sweep)}")
        trl_s += time_runs(rates[1::2])
    return {"sweep_of_trl": sweep_s / trl_s, "sweep_wall_s": sweep_s, "sweep_trl_wall_s": trl_s}
