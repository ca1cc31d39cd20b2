"""The tables of docs/precision.md, from what `benchmarks/precision.py` has measured."""

from __future__ import annotations

import json
from collections.abc import Mapping
from pathlib import Path

RESULTS = Path(__file__).resolve().parent.parent / "benchmarks" / "results"
OUTCOMES = ("passed", "grey", "slashed", "not judged")


def precision_table(jobs: str) -> str:
    """For "calibration" or "unseen": each cell counts steps, then batches of predictions."""
    found = json.loads((RESULTS / f"precision_{jobs}.json").read_text())
    steps, batches = found["steps"], found["batches"]

    def row(title: str, *counts: Mapping[str, int] | None) -> str:
        cells = (" / ".join("–" if one is None else f"{one.get(name, 0):,}" for one in counts) for name in OUTCOMES)
        return f"| {title} | {' | '.join(cells)} |"

    lines = [f"| steps / batches | {' | '.join(OUTCOMES)} |", "|---|---|---|---|---|"]
    honest = steps["honest by family"], batches["honest by family"]
    lines += [row(f"honest, {family}", *(table[family] for table in honest)) for family in honest[0]]
    totals = [{name: sum(one.get(name, 0) for one in table.values()) for name in OUTCOMES} for table in honest]
    lines.append(row("**honest, all**", *totals))
    lines += [row(cheat, counts, batches["cheats"].get(cheat)) for cheat, counts in steps["cheats"].items()]
    passed = [
        f"- {cheat}, {unit}: {', '.join(f'{family} {count}' for family, count in families.items())}"
        for unit in ("steps", "batches")
        for cheat, families in found[unit]["cheats that passed, by family"].items()
    ]
    return "\n".join([*lines, *(["", "Cheats that passed:", *passed] if passed else [])])
