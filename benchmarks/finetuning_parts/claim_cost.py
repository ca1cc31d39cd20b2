"""`claim_in_steps`: the worker's CPU time for one claim, in training steps of the same job.

A worker and one juror, as real processes on one thread each, fine-tune SmolLM2-135M for one instalment of 128 steps
with four chats each. The claim is all that the worker's node and its sandbox compute from the last step until the buyer
has the adapter: rechecks, replays, probes, copies and uploads.
"""

from __future__ import annotations

import time
from concurrent.futures import ThreadPoolExecutor

from .chats import write_arithmetic_chats
from .metered_network import POLL_S, metered_network

STEPS = 128


def measure() -> dict[str, float]:
    """Return the claim's cost in steps, and the CPU seconds of the claim and of one step."""
    with metered_network(nodes=2) as network, ThreadPoolExecutor(1) as thread:
        data = write_arithmetic_chats(network.home / "chats.jsonl", 4 * STEPS)
        buyer = thread.submit(network.finetune, data, "--max-steps", str(STEPS))

        def worker_seconds_at(event: str) -> float:
            while (worker := network.node_that_logged(event)) is None:
                if buyer.done():
                    raise RuntimeError(f"the job ended before a node logged {event!r}") from buyer.exception()
                time.sleep(POLL_S)
            return network.read()[worker]

        start_s = worker_seconds_at("started")
        trained_s = worker_seconds_at("computed")
        buyer.result()
        claim_s = worker_seconds_at("computed") - trained_s
    step_s = (trained_s - start_s) / STEPS
    return {"claim_in_steps": claim_s / step_s, "claim_s": claim_s, "claimed_step_s": step_s}
