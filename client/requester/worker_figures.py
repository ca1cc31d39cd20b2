"""What the workers of a job have signed about their work, read from its receipt. No juror checks these figures."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from ...protocol.errors import LocalError
from ...protocol.evidence.receipt import is_version_1, load_receipt
from ...protocol.limits.shared import MICRO


def worker_figures(receipt: Mapping[str, Any] | None) -> dict[str, Any]:
    """`compute_time_ms`, `final_metrics`, `gpu_utilization` (0 to 1) and `tokens_generated`, as far as they exist. Time
    and utilisation are those of all instalments."""
    last = (receipt or {}).get("metrics", {})
    if is_version_1(receipt or {}):
        return _first_release_figures(last)
    whole = (receipt or {}).get("total", last)
    found = {"compute_time_ms": whole["compute_time_ms"]} if "compute_time_ms" in whole else {}
    if "tokens_generated" in last:  # answers are always one claim
        found["tokens_generated"] = last["tokens_generated"]
    if "final_metrics_micro" in last:
        found["final_metrics"] = {name: micro / MICRO for name, micro in last["final_metrics_micro"].items()}
    if "gpu_utilization_ppm" in whole:
        found["gpu_utilization"] = whole["gpu_utilization_ppm"] / MICRO
    return found


def saved_worker_figures(files: Mapping[str, str]) -> dict[str, Any]:
    """The same from a job's files; none without a readable receipt."""
    with suppress(OSError, LocalError, KeyError):
        return worker_figures(load_receipt(Path(files["receipt"]).read_bytes()))
    return {}


def _first_release_figures(metrics: Mapping[str, Any]) -> dict[str, Any]:
    """The metrics of a receipt of version 1, under today's names."""
    if "total_compute_time_ms" in metrics:
        final = {name: metrics[f"final_{name}_micro"] / MICRO for name in ("loss", "accuracy")}
        return {"compute_time_ms": metrics["total_compute_time_ms"], "final_metrics": final}
    busy = metrics.get("gpu_utilization_ppm")
    found = {name: metrics[name] for name in ("compute_time_ms", "tokens_generated") if name in metrics}
    return found if busy is None else found | {"gpu_utilization": busy / MICRO}
