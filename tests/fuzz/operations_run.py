"""Call every operation of programs with odd arguments, as far as `check.py` lets them through, forwards and backwards.

    PYTHONPATH=tests .venv/bin/python tests/fuzz/operations_run.py [--calls 400] [--first SEED] [--only NAME ...]

Each operation has a process of its own with a worker's limits. A finding is a call that ends it, takes longer than any
call with operands so small may, or raises what no worker expects. Its program is written to build/fuzz/; put it into
`broken_operations/` together with the cure.
"""

from __future__ import annotations

import argparse
import os
import resource
import signal
import struct
import sys
import warnings
from collections.abc import Iterable
from pathlib import Path

import psutil
import torch

from cyxnode.executor.program.calls import GraphRunner
from cyxnode.executor.program.check import read_model
from cyxnode.executor.program.draws import RandomStream
from cyxnode.executor.program.operations import operations
from cyxnode.executor.steps.model import TORCH_ERRORS
from cyxnode.protocol.errors import LocalError
from fuzz.operation_calls import ELEMENTS, numbers_of, program_of
from support.training.small_programs import packed

MEMORY_BYTES = 512 * 1024**2
"""More than torch alone takes. A worker has more; filling that would take most of the time here."""
CALL_MAX_S = 2.0  # of CPU time, for each call
FINDINGS_MAX = 4  # of one operation: they mostly have one cause
FOUND = Path("build/fuzz")
CPU = torch.device("cpu")


def call(program: bytes, seed: int) -> str:
    """What comes of a stranger's program: refused, raised or done. Raises what no worker expects."""
    try:
        document, _ = read_model(program)
    except LocalError:
        return "refused"
    if any(torch.Size(held.shape).numel() > ELEMENTS for held in document.tensors):
        return "refused"
    tensors = {
        held.name: numbers_of(held.dtype, list(held.shape), seed + place).requires_grad_(held.kind == "trained")
        for place, held in enumerate(document.tensors)
    }
    try:
        calls = GraphRunner(document, document.evaluation, CPU)
        calls._declarations_checked = True  # as if all claims were right
        outputs = calls.run(tensors, {"x": torch.ones(1)}, RandomStream("step", seed, 1))
        found = outputs["loss"]
        results = [one for one in (found if isinstance(found, (list, tuple)) else [found]) if torch.is_tensor(one)]
        if moved := [one for one in results if one.requires_grad]:
            torch.autograd.backward(moved, [torch.ones_like(one) for one in moved])
    except TORCH_ERRORS:
        return "raised"
    return "done"


def attempt(name: str, seeds: Iterable[int], reports: int) -> None:
    """In a process of its own: call after call, each announced before it begins."""
    most = psutil.Process().memory_info().vms + MEMORY_BYTES
    resource.setrlimit(resource.RLIMIT_AS, (most, most))
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    for seed in seeds:
        os.write(reports, struct.pack("<q8s", seed, b"begun"))
        program = packed(program_of(name, seed))
        signal.setitimer(signal.ITIMER_PROF, CALL_MAX_S)
        try:
            ended = call(program, seed)
        except Exception as error:
            print(f"{name} {seed}: {type(error).__name__}: {str(error)[:200]!r}", flush=True)
            ended = "strange"
        signal.setitimer(signal.ITIMER_PROF, 0)
        os.write(reports, struct.pack("<q8s", seed, ended.encode()))


def fuzz(name: str, first: int, count: int) -> tuple[dict[str, int], dict[int, str]]:
    """How the calls of one operation ended, and those that are findings, by seed."""
    ends, findings = dict.fromkeys(("refused", "raised", "done"), 0), dict[int, str]()
    last, seed = first + count, first
    while seed < last and len(findings) < FINDINGS_MAX:
        reader, writer = os.pipe()
        child = os.fork()
        if child == 0:
            try:
                attempt(name, range(seed, last), writer)
            finally:
                os._exit(0)
        os.close(writer)
        with open(reader, "rb") as reports:
            while report := reports.read(16):
                seed, ended = struct.unpack("<q8s", report)
                if (word := ended.rstrip(b"\0").decode()) == "strange":
                    findings[seed] = word
                elif word != "begun":
                    ends[word] += 1
        _, status = os.waitpid(child, 0)
        if status:
            findings[seed] = signal.Signals(os.WTERMSIG(status)).name if os.WIFSIGNALED(status) else "exit"
        seed += 1
    return ends, findings


def main() -> int:
    """Exit code 1 when there are findings."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--calls", type=int, default=400)
    parser.add_argument("--first", type=int, default=0)
    parser.add_argument("--only", nargs="*", default=None)
    options = parser.parse_args()
    warnings.simplefilter("ignore")
    torch.set_num_threads(1)
    FOUND.mkdir(parents=True, exist_ok=True)
    total = 0
    for name in options.only or sorted(operations()):
        ends, findings = fuzz(name, options.first, options.calls)
        print(name, *(f"{count} {word}" for word, count in ends.items()), findings or "", flush=True)
        for seed, what in findings.items():
            (FOUND / f"operations.crash-{name}-{seed}-{what}").write_bytes(packed(program_of(name, seed)))
        total += len(findings)
    return int(total > 0)


if __name__ == "__main__":
    sys.exit(main())
