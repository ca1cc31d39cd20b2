"""Compares the quoted duration of the README's fine-tuning with its real one, on a node that has never run a job.

It starts the network of `cyxnode studio --local` in a new home. The real duration is the receipt's, from order to
result. Both are wall-clock times, so the machine must be otherwise idle.

The figure comes from one run.

    .venv/bin/python benchmarks/quote.py [--json] [--no-jury]
"""

from __future__ import annotations

import argparse
import json
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from reporting.store import ROOT, store_result

CYXNODE = Path(sys.executable).with_name("cyxnode")
MODEL = "HuggingFaceTB/SmolLM2-135M-Instruct"
DATA = ROOT / "examples" / "chats.jsonl"
FACTOR_MAX = 1.3


@contextmanager
def new_network() -> Iterator[Path]:
    """Run a new worker and a new juror, and yield their home."""
    with tempfile.TemporaryDirectory() as home:
        options = ("--local", "--home", home, "--port", "0", "--json", "--until-stdin-closes")
        with subprocess.Popen([CYXNODE, "studio", *options], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
            if process.stdout is None or not process.stdout.readline():
                sys.exit("the network did not start")
            yield Path(home, "local-studio")


def cyxnode(home: Path, *arguments: str) -> dict[str, Any]:
    """Run a command, and return its JSON output."""
    output: dict[str, Any] = json.loads(subprocess.check_output([CYXNODE, *arguments, "--home", home, "--json"]))
    return output


def finetune(home: Path, *options: str, data: Path = DATA) -> dict[str, Any]:
    """Run the README's command, and return its JSON output."""
    return cyxnode(home, "finetune", MODEL, str(data), *options)


def measure(*options: str) -> dict[str, float]:
    """Return the quote, the real duration, and the factor by which the worse end of the quote misses it."""
    with new_network() as home:
        quote = finetune(home, "--estimate", *options)
        if quote["reason"]:
            sys.exit(f"there is no quote: {quote['reason']}")
        result = finetune(home, "--output", str(home / "adapter"), *options)
        real_s = json.loads(Path(result["receipt"]).read_bytes())["completed_in_ms"] / 1_000
    return {
        "quote_low_s": quote["duration_low_s"],
        "quote_high_s": quote["duration_high_s"],
        "real_s": round(real_s),
        "factor": round(max(real_s / quote["duration_low_s"], quote["duration_high_s"] / real_s), 2),
    }


def main() -> int:
    """Print and store the figures. Return 1 if the quote misses by more than FACTOR_MAX."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--json", action="store_true")
    parser.add_argument("--no-jury", action="store_true")
    options = parser.parse_args()
    figures = measure("--no-jury") if options.no_jury else measure()
    store_result("quote", figures, no_jury=options.no_jury or None)
    print(json.dumps(figures) if options.json else "\n".join(f"{name}: {value}" for name, value in figures.items()))
    return int(figures["factor"] > FACTOR_MAX)


if __name__ == "__main__":
    sys.exit(main())
