"""Runs the parts of a GPU test.

A driver can crash or hang a process, and such a run is the most informative. So every part runs in child processes
with a timeout, a failed part does not stop the others, and the archive is written again after each.
"""

from __future__ import annotations

import json
import os
import platform
import shutil
import subprocess
import sys
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AsyncExitStack
from dataclasses import asdict
from functools import partial
from pathlib import Path
from typing import Any

import trio

from ... import __version__
from ...client.local.network import open_network, start_nodes
from ...client.local.processes import ChildFailed, isolated_environment, last_error
from ...executor.device.gpus import driver_version, read_gpus
from ...executor.sandbox import landlock
from ...executor.sandbox.sandbox import choose_sandbox
from ...protocol.errors import CyxError, first_error
from ...protocol.evidence.receipt import open_receipt, verify_receipt
from .archive import ORDER_FILE, write_archive
from .summary import coverage_text, part_text

Figures = dict[str, Any]
VRAM_SAMPLE_S = 0.25
_CLI = "cyxnode.cli.main"
_SELF = "cyxnode.node.gpu_test"


class GpuTest:
    """One run in a temporary `folder`. The home has the network's keys, so only its logs reach the archive."""

    def __init__(self, folder: Path, archive: Path, timeout_s: float) -> None:
        self._home = folder / "home"
        self._files = folder / "files"
        self._order = self._files / ORDER_FILE
        self._archive = archive
        self._timeout_s = timeout_s
        self._parts: dict[str, Figures] = {}
        self._sandbox_options: list[str] = []
        self._peak_vram_bytes = 0
        self._machine = {
            "cyxnode": __version__,
            "system": platform.platform(),
            "python": platform.python_version(),
            "cpu_cores": os.cpu_count(),
            "driver": driver_version(),
            "gpus": [asdict(gpu) for gpu in read_gpus()],
        }
        self._home.mkdir()
        self._files.mkdir()

    async def run(self, job_arguments: Sequence[str], with_doctor: bool) -> bool:
        """Run all parts, and return whether they have passed. `job_arguments` are those of `cyxnode finetune`."""
        self._save()  # An unwritable path fails before minutes are spent.
        if with_doctor:
            await self._run_part("doctor", "Checking the GPU with `cyxnode doctor --gpu`", self._doctor)
        sell = partial(self._sell, job_arguments)
        await self._run_part("sale", "Selling a fine-tuning to a node on the GPU, with a juror on the CPU", sell)
        if await self._run_part("order", "Packing that job for other machines", partial(self._pack, job_arguments)):
            record = partial(self._json_of, "steps", _SELF, "record", self._files)
            await self._run_part("steps", "Recording and timing its first steps", record)
            judge = partial(self._json_of, "judging", _SELF, "judge", self._archive, "--json")
            await self._run_part("judging", "Judging those steps on the CPU", judge)
        print(f"{coverage_text(self._gaps())}The archive is {self._archive}")
        return all(part["passed"] for part in self._parts.values())

    async def _run_part(self, name: str, activity: str, action: Callable[[], Awaitable[Figures]]) -> bool:
        print(f"{activity} …", flush=True)
        self._parts[name] = {"passed": False, "error": "it was interrupted"}
        try:
            with trio.fail_after(self._timeout_s):
                self._parts[name] = await action()
        except* trio.TooSlowError:
            self._parts[name]["error"] = f"it did not end within {self._timeout_s:.0f} s"
        except* CyxError as errors:
            self._parts[name]["error"] = str(first_error(errors))
        finally:
            self._save()
        print(part_text(name, self._parts[name]), flush=True)
        return bool(self._parts[name]["passed"])

    def _save(self) -> None:
        for log in self._home.glob("*.log"):
            shutil.copy(log, self._files)
        gaps = self._gaps()
        report = {"machine": self._machine, "not_covered": gaps, **self._parts}
        (self._files / "report.json").write_text(json.dumps(report, indent=1))
        summary = "".join(f"{part_text(name, part)}\n" for name, part in self._parts.items())
        (self._files / "summary.txt").write_text(summary + coverage_text(gaps), "utf-8")
        write_archive(self._files, self._archive)

    def _gaps(self) -> list[str]:
        """Name what has not run so far. This follows from the results, since any part can be skipped or can crash."""
        doctor, sale, steps, judging = (self._parts.get(name, {}) for name in ("doctor", "sale", "steps", "judging"))
        checks_run = [check["check"] for check in doctor.get("checks", ()) if check["level"] != "warning"]
        precisions = (sale.get("precision"), steps.get("precision"))
        gaps = not_covered(
            tests_bf16="bf16" in precisions or any(name.endswith(", bf16") for name in checks_run),
            tests_ranks="two ranks over NCCL" in checks_run,
            sandbox_options=self._sandbox_options,
        )
        is_covered = {
            "the checks of `cyxnode doctor --gpu`": "checks" in doctor,
            "a large vocabulary and a fitted batch": any("large vocabulary" in name for name in checks_run),
            "a sold fine-tuning": "paid_steps" in sale,
            "the CPU's verdict on recorded steps": "steps" in judging,
        }
        return gaps + [name for name, covered in is_covered.items() if not covered]

    async def _json_of(self, name: str, module: str, *arguments: str | Path) -> Any:
        """Run a Python module, and return the JSON in its last line of output. Raises ChildFailed if there is none."""
        log = self._home / f"{name}.log"
        with log.open("wb") as errors:
            process = await trio.run_process(
                [sys.executable, "-P", "-m", module, *arguments],
                env=isolated_environment(self._home) | {"CYXNODE_LOG_FORMAT": "json"},
                stdin=subprocess.DEVNULL,
                stderr=errors,
                capture_stdout=True,
                check=False,
            )
        try:
            return json.loads(process.stdout.strip().rpartition(b"\n")[2])
        except ValueError:
            raise ChildFailed(f"exit code {process.returncode}: {last_error(log).text}") from None

    async def _doctor(self) -> Figures:
        checks = await self._json_of("doctor", _CLI, "doctor", "--gpu", "--json", "--report", self._files / "doctor.md")
        self._sandbox_options = advised_options(checks)
        for check in checks:
            # Unless layers had to be turned off for CUDA, the host lacks them, which says nothing about the GPU.
            if (check["check"], check["level"]) == ("sandbox", "failure") and not self._sandbox_options:
                check |= {"level": "warning", "text": f"skipped, as this machine lacks a layer: {check['text']}"}
        return {"passed": all(check["level"] != "failure" for check in checks), "checks": checks}

    async def _pack(self, job_arguments: Sequence[str]) -> Figures:
        dry_run = await self._json_of("order", _CLI, "finetune", *job_arguments, "--pack", self._order, "--json")
        return {"passed": self._order.exists(), "arguments": job_arguments, "dry_run": dry_run}

    async def _sell(self, job_arguments: Sequence[str]) -> Figures:
        async with open_network(self._home, 0, lambda line: None) as network, AsyncExitStack() as stack:
            common = ["--rpc", network.rpc, "--listen", "127.0.0.1:0", "--min-jurors", "0", "--no-models"]
            if choose_sandbox("auto") == "none":  # The nodes run only our own job, so they need no sandbox.
                common += ["--sandbox", "none"]
            nodes = {
                "worker": [*common, "--device", "cuda", *self._sandbox_options],
                "juror": [*common, "--device", "cpu", "--judge-only"],
            }
            worker, _ = await start_nodes(stack, self._home, nodes)
            terms = "--rpc", network.rpc, "--faucet", "--min-jurors", "1", "--output", self._home / "adapter"
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._sample_vram)
                job = await self._json_of("buyer", _CLI, "finetune", *job_arguments, *terms, "--json")
                nursery.cancel_scope.cancel()
        figures = {"worker": worker.facts, "job": job, "peak_vram_bytes": self._peak_vram_bytes}
        if job.get("outcome") != "completed":
            cause = job.get("reason") or last_error(self._home / "buyer.log").text
            return figures | {"passed": False, "error": cause}
        return figures | self._read_receipt(Path(job["receipt"]))

    async def _sample_vram(self) -> None:
        while True:
            gpus = await trio.to_thread.run_sync(read_gpus)
            self._peak_vram_bytes = max([self._peak_vram_bytes, *(gpu.memory_used_bytes or 0 for gpu in gpus)])
            await trio.sleep(VRAM_SAMPLE_S)

    def _read_receipt(self, path: Path) -> Figures:
        shutil.copy(path, self._files / "receipt.json")
        receipt = json.loads(path.read_bytes())
        verify_receipt(receipt)
        times_ms = receipt["timeline_ms"]
        claimed_ms = times_ms.get("claimed", receipt["completed_in_ms"])
        has_adapter = (self._home / "adapter" / "adapter_model.safetensors").exists()
        is_complete = receipt["units"]["paid"] == receipt["units"]["all"]
        return {
            "passed": has_adapter and is_complete and bool(receipt["verified_by"]),
            "paid_steps": receipt["units"]["paid"],
            "precision": receipt["precision"],
            "verification": receipt["verification"],
            "bid_s": open_receipt(receipt).award.ranking[0].message.work_ms / 1_000,
            "award_to_claim_s": (claimed_ms - times_ms["awarded"]) / 1_000,
            "start_s": (times_ms.get("started", claimed_ms) - times_ms["awarded"]) / 1_000,
            "compute_s": receipt["metrics"]["compute_time_ms"] / 1_000,
        }


def not_covered(*, tests_bf16: bool, tests_ranks: bool = False, sandbox_options: Sequence[str] = ()) -> list[str]:
    """Name what a test has not shown about a provider's PC. `sandbox_options` are those of `advised_options`."""
    has_bubblewrap = choose_sandbox("auto") == "bubblewrap" and "--sandbox" not in sandbox_options
    limits_threads = has_bubblewrap and os.getuid() != 0 and "rlimits" not in sandbox_options
    is_covered = {
        "bubblewrap": has_bubblewrap,
        "Landlock": landlock.version() > 0 and "landlock" not in sandbox_options,
        "seccomp": "seccomp" not in sandbox_options,
        "a worker's thread limit, which needs bubblewrap and an ordinary account": limits_threads,
        "bf16 and FlashAttention": tests_bf16,
        "jobs on several GPUs": tests_ranks,
    }
    return [name for name, covered in is_covered.items() if not covered]


def advised_options(checks: Sequence[Figures]) -> list[str]:
    """Return the options that turn off the sandbox layers which stop CUDA. The test's node runs only our own job."""
    return [option for check in checks for option in check.get("node_options", ())]
