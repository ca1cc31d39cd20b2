"""Search for inputs that violate an invariant of `targets.py`, guided by coverage; `make fuzz` runs it.

    .venv/bin/python tests/fuzz/atheris_run.py TARGET SECONDS [--found FOLDER]

Begins with the valid inputs and the committed corpus. Inputs that reach new code go to FOLDER (build/fuzz/TARGET by
default); copy the few that are small and new into the corpus. A failing input is written to
build/fuzz/TARGET.crash-… and shown; put it into the corpus together with the fix.
"""

from __future__ import annotations

import argparse
import sys
import tempfile
from hashlib import sha256
from pathlib import Path

import atheris

sys.path[:0] = [str(Path(__file__).parent.parent)]
INSTRUMENTED = [
    "cyxnode.protocol", "cyxnode.p2p", "cyxnode.bootstrap", "cyxnode.ledger", "cyxnode.executor.program.check",
    "cyxnode.executor.program.operations", "cyxnode.executor.data.tensors", "cyxnode.scheduler.data", "msgspec",
    "solana.rpc", "cyxnode.client.record.activity", "cyxnode.scheduler.buyer.queues",
    "cyxnode.scheduler.contract", "cyxnode.protocol.language_model",
]  # fmt: skip
with atheris.instrument_imports(include=INSTRUMENTED):
    from fuzz.targets import TARGETS

CORPUS = Path(__file__).parent / "corpus"
FOUND = Path("build/fuzz")
INPUT_MAX_BYTES = 16_384


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else "")
    parser.add_argument("target", choices=sorted(TARGETS))
    parser.add_argument("seconds", type=int)
    parser.add_argument("--found", type=Path)
    options = parser.parse_args()
    fuzzed = TARGETS[options.target]
    committed = CORPUS / options.target
    found: Path = options.found or FOUND / options.target
    with tempfile.TemporaryDirectory() as folder:
        seeds = Path(folder, "seeds")
        words = Path(folder, "words")
        for one in (seeds, committed, found):
            one.mkdir(parents=True, exist_ok=True)
        for seed in fuzzed.seeds:
            (seeds / sha256(seed).hexdigest()[:16]).write_bytes(seed)
        words.write_text("".join('"' + "".join(f"\\x{byte:02x}" for byte in one) + '"\n' for one in fuzzed.words))
        folders = [found, committed, seeds]
        arguments = [sys.argv[0], *map(str, folders), f"-artifact_prefix={found}.", f"-max_len={INPUT_MAX_BYTES}"]
        arguments += [f"-max_total_time={options.seconds}", "-timeout=5", "-rss_limit_mb=1024", "-print_final_stats=1"]
        arguments += ["-verbosity=0", *([f"-dict={words}"] if fuzzed.words else [])]
        atheris.Setup(arguments, fuzzed.run)
        atheris.Fuzz()  # ends the process


if __name__ == "__main__":
    main()
