"""Stores each benchmark's figures in `results/NAME.json`, together with the runs that measured them.

A file has the keys of the benchmark's `--json` output, and `runs`. Each run names its commit, date, command and
machine, and the keys that it measured. A partial run replaces only its own keys. The environment variable
BENCHMARK_RESULTS selects another folder to write to, for runs that should not be published.
"""

from __future__ import annotations

import argparse
import json
import os
import platform
import re
import shlex
import subprocess
import sys
from collections.abc import Mapping
from datetime import UTC, datetime
from importlib.metadata import version
from pathlib import Path
from typing import Any

import psutil

ROOT = Path(__file__).resolve().parents[2]
RESULTS = ROOT / "benchmarks" / "results"


def store_result(name: str, figures: Mapping[str, object], **variant: object) -> None:
    """Store the figures that this process has measured, unless no lasting commit describes the code.

    Pass the options that change the meaning of the figures as `variant`. Those with a value become part of the
    file's name, so that such a run never replaces the figures of the default.
    """
    if reason := _why_not_reproducible():
        print(f"The result is not stored, because {reason}.", file=sys.stderr)
        return
    for option, value in variant.items():
        if value not in (None, ""):
            name += "_" + re.sub(r"[^\w.]+", "-", option if value is True else f"{option}-{value}")
    run = {
        "commit": _git("rev-parse", "HEAD").stdout.strip(),
        "date": datetime.now(UTC).date().isoformat(),
        "command": shlex.join([Path(sys.argv[0]).name, *sys.argv[1:]]),
        "machine": describe_machine(),
        "load_average": round(os.getloadavg()[0], 1),
    }
    path = Path(os.environ.get("BENCHMARK_RESULTS", RESULTS), f"{name}.json")
    add_run(path, run, figures)
    print(f"The result is stored in {path}. To update the tables, run scripts/write_docs.py.", file=sys.stderr)


def changed_options(parser: argparse.ArgumentParser, options: argparse.Namespace, *names: str) -> dict[str, object]:
    """Return those of the named options that differ from their defaults."""
    return {name: getattr(options, name) for name in names if getattr(options, name) != parser.get_default(name)}


def read_result(path: Path) -> dict[str, Any]:
    """Return the content of a result file, which is empty if the benchmark has not run."""
    return json.loads(path.read_text()) if path.exists() else {}


def add_run(path: Path, run: Mapping[str, object], figures: Mapping[str, object]) -> None:
    """Merge a run into a result file. An earlier run is removed once all of its figures are replaced."""
    stored = read_result(path)
    kept_figures = {}
    runs = []
    for earlier_run in stored.get("runs", []):
        keys = [key for key in earlier_run["keys"] if key not in figures]
        if keys:
            kept_figures |= {key: stored[key] for key in keys}
            runs.append({**earlier_run, "keys": keys})
    runs.append({**run, "keys": list(figures)})
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(json.dumps({**kept_figures, **figures, "runs": runs}, indent=1) + "\n")


def describe_machine() -> str:
    """Return the CPU, the memory and the versions of Python and PyTorch as one line."""
    cpu_info = Path("/proc/cpuinfo")
    model = re.search(r"model name\s*: (.+)", cpu_info.read_text()) if cpu_info.exists() else None
    cpu = model[1] if model else platform.machine()
    memory_gib = psutil.virtual_memory().total / 2**30
    software = f"{platform.system()}, Python {platform.python_version()}, PyTorch {version('torch')}"
    return f"{os.cpu_count()} cores of {cpu}, {memory_gib:.0f} GiB, {software}"


def _why_not_reproducible() -> str | None:
    if not (ROOT / ".git").exists():
        return "this is not a git clone"
    if _git("diff", "--quiet", "HEAD", "--", ".", ":!benchmarks/results", ":!*.md").returncode:
        return "the code has uncommitted changes"
    if _git("merge-base", "--is-ancestor", "HEAD", "main").returncode == 1:
        return "this commit is not on the branch main, and a rebase would change its hash"
    return None


def _git(*arguments: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(["git", *arguments], cwd=ROOT, capture_output=True, text=True, check=False)
