"""Fuzz every operation of captured graphs, forwards and backwards, with the arguments that `check.py` accepts.

    PYTHONPATH=tests .venv/bin/python tests/fuzz/operations_run.py [--calls 400] [--first SEED] [--only NAME ...]

Each operation runs in its own process with a worker's limits. A finding is a call that kills the process, exceeds the
CPU time limit, or raises an error that no worker expects. Its graph is written to build/fuzz/; put it into
`broken_operations/` together with the fix.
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
    """Run an untrusted graph, and return "refused", "raised" or "done". Errors that no worker expects propagate."""
    try:
        document, _ = read_model(program)
    except LocalError:
        return "refused"
    if any(torch.Size(spec.shape).numel() > ELEMENTS for spec in document.tensors):
        return "refused"
    tensors = {
        spec.name: numbers_of(spec.dtype, list(spec.shape), seed + place).requires_grad_(spec.kind == "trained")
        for place, spec in enumerate(document.tensors)
    }
    try:
        calls = GraphRunner(document, document.evaluation, CPU)
        calls._declarations_checked = True  # as if all claims were right
        outputs = calls.run(tensors, {"x": torch.ones(1)}, RandomStream("step", seed, 1))
        output = outputs["loss"]
        results = [one for one in (output if isinstance(output, (list, tuple)) else [output]) if torch.is_tensor(one)]
        if differentiable := [one for one in results if one.requires_grad]:
            torch.autograd.backward(differentiable, [torch.ones_like(one) for one in differentiable])
    except TORCH_ERRORS:
        return "raised"
    return "done"


def attempt(name: str, seeds: Iterable[int], reports: int) -> None:
    """Run the calls in this child process under resource limits, and report each one's start and outcome to a pipe."""
    limit_bytes = psutil.Process().memory_info().vms + MEMORY_BYTES
    resource.setrlimit(resource.RLIMIT_AS, (limit_bytes, limit_bytes))
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    for seed in seeds:
        os.write(reports, struct.pack("<q8s", seed, b"begun"))
        program = packed(program_of(name, seed))
        signal.setitimer(signal.ITIMER_PROF, CALL_MAX_S)
        try:
            outcome = call(program, seed)
        except Exception as error:
            print(f"{name} {seed}: {type(error).__name__}: {str(error)[:200]!r}", flush=True)
            outcome = "strange"
        signal.setitimer(signal.ITIMER_PROF, 0)
        os.write(reports, struct.pack("<q8s", seed, outcome.encode()))


def fuzz(name: str, first: int, count: int) -> tuple[dict[str, int], dict[int, str]]:
    """Return the counts of an operation's outcomes, and its findings by seed."""
    ends = dict.fromkeys(("refused", "raised", "done"), 0)
    findings = dict[int, str]()
    last = first + count
    seed = first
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
                seed, outcome = struct.unpack("<q8s", report)
                if (word := outcome.rstrip(b"\0").decode()) == "strange":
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
