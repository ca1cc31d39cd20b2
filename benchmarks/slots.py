"""Two jobs on two CPU slots against two plain PyTorch loops run together, and how soon a rule stops work.

The jobs run in real sandboxed workers. The loops are processes of their own, pinned to the same cores. Work is stopped
through the node's own rules, in the middle of a step of several seconds, and counts as stopped once the worker uses
no CPU (a freeze) or has delivered the result that it can claim (a hand-over).

    .venv/bin/python benchmarks/slots.py [--rounds N] [--json]
"""

from __future__ import annotations

import argparse
import json
import os
import subprocess
import sys
import tempfile
import time
from dataclasses import replace
from pathlib import Path
from statistics import median
from types import SimpleNamespace
from typing import Any

import psutil
import torch
import trio
from workloads import models
from workloads.loops import DECAY, RATE, loss_of, plain_loop

from cyxnode.executor.data.columns import Columns
from cyxnode.executor.device.determinism import USUAL
from cyxnode.executor.local_slots import SlotPlan, open_local_slots
from cyxnode.executor.slot_set import SlotSet
from cyxnode.frontend.capture.capture import capture
from cyxnode.frontend.jobs.order import Recipe, order_of
from cyxnode.node.owner.enforcer import RuleEnforcer
from cyxnode.node.owner.rules import CHECK_S, PAUSE_FILE, PauseRule, TemperatureRule
from cyxnode.protocol.order import encode_order
from cyxnode.protocol.ports.compute import BatchDone, Order
from cyxnode.protocol.slots import Placement

BATCH, STEPS, EPOCHS = 32, 50, 4  # the first epoch warms up
LONG_BATCH = 192  # of ResNet-18: a step of seconds
RATIO_MIN = 0.9
STOP_MAX_S = 2.0


def order_for(workload: models.Workload, batch: int, epochs: int) -> Order:
    recipe = Recipe(epochs=epochs, learning_rate=RATE, weight_decay=DECAY, clip=workload.clip)
    captured = capture(workload.model, loss_of, (workload.x[:batch], workload.y[:batch]))
    examples = Columns({"x": workload.x.numpy(), "y": workload.y.numpy()}, as_tuple=True)
    order, blobs = order_of(captured, examples, None, recipe)
    return Order(encode_order(order), blobs)


def run_plain_loop(cores: list[int]) -> None:
    """In a process of its own: warm up, wait for the other one, and print steps per second."""
    os.sched_setaffinity(0, cores)
    torch.set_num_threads(1)
    loop = plain_loop(models.cnn(BATCH * STEPS), BATCH, torch.device("cpu"), "float32")
    loop(STEPS)
    print(flush=True)
    input()
    began = time.perf_counter()
    for _ in range(EPOCHS - 1):
        loop(STEPS)
    print((EPOCHS - 1) * STEPS / (time.perf_counter() - began))


def plain_steps_per_s(groups: list[tuple[int, ...]]) -> float:
    """With the instruction set and the allocator settings that workers have."""
    commands = [[sys.executable, __file__, "--loop", *map(str, cores)] for cores in groups]
    environment = os.environ | USUAL.environment
    loops: list[Any] = [subprocess.Popen(one, stdin=-1, stdout=-1, env=environment, bufsize=0) for one in commands]
    for loop in loops:
        loop.stdout.readline()
    for loop in loops:
        loop.stdin.write(b"\n")
    return sum(float(loop.communicate()[0]) for loop in loops)


async def slots_steps_per_s(slots: SlotSet, order: Order) -> float:
    rates = list[float]()

    async def work(name: str) -> None:
        ends = dict[int, int]()

        async def hear(event: BatchDone) -> None:
            ends.setdefault(event.step, event.elapsed_ms)

        async with slots.work(replace(order, placement=Placement((name,)))) as session:
            await session.work(hear)
        rates.append(1_000 * (EPOCHS - 1) * STEPS / (ends[EPOCHS * STEPS] - ends[STEPS]))

    async with trio.open_nursery() as nursery:
        for slot in slots.slots:
            nursery.start_soon(work, slot.name)
    return sum(rates)


async def stop_times(slots: SlotSet, order: Order, folder: Path) -> dict[str, float]:
    """Each rule begins to apply just after it was checked, which is the worst moment."""
    celsius = [0.0]
    steps = list[int]()
    found = dict[str, float]()
    checked = trio.Condition()

    class WatchedPause(PauseRule):
        def check(self, now_s: float) -> Any:
            nursery.start_soon(notify)
            return super().check(now_s)

    async def notify() -> None:
        async with checked:
            checked.notify_all()

    async def after_a_check() -> float:
        async with checked:
            await checked.wait()
        await trio.sleep(CHECK_S / 20)
        return time.perf_counter()

    async def hear(event: BatchDone) -> None:
        steps.append(event.elapsed_ms)

    async def owner() -> None:
        while len(steps) < 2:  # noqa: ASYNC110
            await trio.sleep(0.01)
        found["step_s"] = (steps[1] - steps[0]) / 1_000
        began = await after_a_check()
        celsius[0] = 100.0
        while not any(one.status() == psutil.STATUS_STOPPED for one in psutil.Process().children(True)):  # noqa: ASYNC110
            await trio.sleep(0.01)
        found["freeze_s"] = time.perf_counter() - began
        celsius[0] = 0.0
        await trio.sleep(found["step_s"] / 3)
        found["hand_over_s"] = -await after_a_check()
        (folder / PAUSE_FILE).touch()

    node: Any = SimpleNamespace(compute=slots, registrar=SimpleNamespace(retired=False), pause=lambda *_, **__: 0)
    node.offers = SimpleNamespace(away="")
    node.worker = SimpleNamespace(ending_slots=set)
    rules = [WatchedPause(folder), TemperatureRule(80, "the CPU", lambda: celsius[0])]
    enforcer = RuleEnforcer(node, slots, rules, lambda _: None)
    async with trio.open_nursery() as nursery, enforcer.running(), slots.work(order) as session:
        nursery.start_soon(owner)
        await session.work(hear)
        found["hand_over_s"] += time.perf_counter()
    return found


async def measure(rounds: int) -> dict[str, float]:
    torch.manual_seed(1)
    short = order_for(models.cnn(BATCH * STEPS), BATCH, EPOCHS)
    long = order_for(models.resnet18(4 * LONG_BATCH), LONG_BATCH, 100)
    with tempfile.TemporaryDirectory() as name:
        async with open_local_slots(SlotPlan("cpu", 2, threads=1, scratch=Path(name))) as (slots, _):
            groups = [slot.cores for slot in slots.slots]
            pairs = [(await slots_steps_per_s(slots, short), plain_steps_per_s(groups)) for _ in range(rounds)]
            return {
                "slots_steps_per_s": median(ours for ours, _ in pairs),
                "plain_steps_per_s": median(plain for _, plain in pairs),
                "ratio": median(ours / plain for ours, plain in pairs),
                **await stop_times(slots, long, Path(name)),
                "load_average_1min": psutil.getloadavg()[0],
            }


def main() -> int:
    """1 when a target is missed."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--json", action="store_true")
    parser.add_argument("--loop", type=int, nargs="+", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.loop:
        run_plain_loop(options.loop)
        return 0
    found = trio.run(measure, options.rounds)
    missed = {"ratio": found["ratio"] < RATIO_MIN} | {
        key: found[key] > STOP_MAX_S for key in ("freeze_s", "hand_over_s")
    }
    if options.json:
        print(json.dumps(found, indent=1))
    else:
        for name, value in found.items():
            print(f"{name:20} {value:.3g}{'  MISSED' if missed.get(name) else ''}")
    return int(any(missed.values()))


if __name__ == "__main__":
    sys.exit(main())
