"""Release 0.1.0's flags of `submit train`, and its JSON keys of a job's result and of `demo`."""

from __future__ import annotations

import json
from contextlib import suppress
from hashlib import sha256
from pathlib import Path
from typing import Any

import click
import msgspec

from ...common.toml import load_toml
from ...protocol.limits.compute import GENERATED_TOKEN_UNITS, PROMPT_TOKEN_UNITS
from ...protocol.stored import FIRST_RELEASE
from ..notices import note
from .extending import Callback, Json, add_keys, add_removed_option, is_given, subcommand, wrap


def extend_submit(group: click.Command) -> None:
    train = subcommand(group, "train")
    extend_any_submit(train)
    wrap(train, _train)


def extend_any_submit(command: click.Command) -> None:
    """Add what `submit train` and `submit infer` have in common."""
    add_removed_option(command, "--allow-unsandboxed", "nodes without a sandbox may always bid", is_flag=True)
    add_keys(command, result_keys)


def extend_demo(command: click.Command) -> None:
    add_keys(command, result_keys)


def _train(proceed: Callback, **parameters: Any) -> Any:
    order = None if parameters["job"] is None else _old_order(parameters["job"])
    if order is not None or is_given("allow_unsandboxed"):
        terms = (order or {}).get("job")
        limit_cost(parameters, parameters["budget"] or (terms.get("budget_cyx") if isinstance(terms, dict) else None))
    return proceed(**parameters)


def _old_order(path: Path) -> Json | None:
    """Return the tables of an order file from release 0.1.0, or None for any other file.

    Errors are ignored here, because the regular reader reports them.
    """
    with suppress(OSError, ValueError, RecursionError):
        if path.suffix.lower() == ".toml" and "kind" in (order := load_toml(path.read_text("utf-8-sig"))):
            return order
    return None


def limit_cost(parameters: Json, budget: object) -> None:
    """Use the budget as the default of --max-cost, because in release 0.1.0 it included the jurors' fees."""
    if isinstance(budget, str | int | float) and parameters["max_cost"] is None:
        parameters["max_cost"] = str(budget)
        click.get_current_context().set_parameter_source("max_cost", click.core.ParameterSource.DEFAULT_MAP)
        note(f"as in release {FIRST_RELEASE}, the budget also has to cover the jurors' fees; --max-cost overrides that")


def result_keys(output: Json) -> Json:
    """Return release 0.1.0's keys for a job's final JSON object. An estimate or a dry run gets none."""
    if "job_id" not in output or "held_out" not in output:
        return {}
    keys = {"validation_accuracy": output["held_out"].get("accuracy")}
    return keys | _inference_keys(output) if output.get("results") else keys


def _inference_keys(output: Json) -> Json:
    answers = output["results"]
    texts = [answer["text"] for answer in answers]
    generated = sum(answer["tokens_generated"] for answer in answers)
    units = [
        PROMPT_TOKEN_UNITS * answer["prompt_tokens"] + GENERATED_TOKEN_UNITS * answer["tokens_generated"]
        for answer in answers
    ]
    cost = output["cost_micro_cyx"]
    duration_ms = output.get("compute_time_ms")
    return {
        "result": texts[0] if len(texts) == 1 else texts,
        "results": [
            {"cost_micro_cyx": None if cost is None else cost * count // max(1, sum(units))} for count in units
        ],
        "prompt_tokens": sum(answer["prompt_tokens"] for answer in answers),
        "tokens_generated": generated,
        "tokens_per_second": round(1_000 * generated / duration_ms, 2) if duration_ms else None,
        "compute_time_ms": duration_ms,
        "proof": _proof(output["receipt"]),
    }


def _proof(receipt_path: str) -> Json | None:
    """Return the claim's on-chain hash, and the worker's signature of the result's CID, which that hash covers."""
    with suppress(OSError, ValueError, KeyError):
        evidence = json.loads(Path(receipt_path).read_bytes())["evidence"]
        claim = bytes.fromhex((evidence["claims"][-1] if "claims" in evidence else evidence)["file"])
        signature = msgspec.msgpack.decode(claim).get("report_signature")
        return {"hash": sha256(claim).hexdigest(), "signature": signature and signature.hex()}
    return None
