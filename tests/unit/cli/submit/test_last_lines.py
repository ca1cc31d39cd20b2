"""Tests a job's final summary: its result files, or the command that explains why there are none."""

from __future__ import annotations

import json
import struct
from dataclasses import replace

import pytest

from cyxnode.cli.submit.render import last_lines
from cyxnode.cli.submit.sweep import print_sweep
from cyxnode.client.record.states import JobState
from cyxnode.client.requester.result import Result
from cyxnode.client.runs.sweep_table import Sweep, SweepRun
from cyxnode.protocol.evidence.verification import Verification
from cyxnode.scheduler.buyer.log.account import Money
from cyxnode.scheduler.buyer.log.phases import Outcome
from cyxnode.scheduler.contract.training_metrics import TrainingMetrics


def ended(outcome: Outcome, reason: str, receipt: dict[str, object] | None) -> Result:
    return Result("4gwY", outcome, reason, 0, None, (), receipt)


def test_the_summary_lists_files_timing_and_cost() -> None:
    result = ended(Outcome.COMPLETED, "", {"completed_in_ms": 1_500, "paid": {"worker": 2_000_000, "returned": 9}})
    result = replace(result, money=Money(5_000_000, work_micro_cyx=4_900_000, verification_micro_cyx=100_000))
    result = replace(result, money=replace(result.money, locked_micro_cyx=3_000_000, lamports=65_000))
    result = replace(result, verification=Verification("not verified", "a cause"))
    files = {"weights": "w.safetensors", "receipt": "r.json"}
    lines = last_lines(replace(result, files=files, validation_metrics={"loss": 0.25, "accuracy": 0.5}))
    assert [line[14:] for line in lines[1:]] == [
        "completed", "w.safetensors", "loss 0.25  accuracy 0.5", "r.json", "1.50 s", "5.000000 CYX",
        "work 4.900000, verification 0.100000", "3.000000 CYX; the unspent part is refunded", "0.000065000 SOL",
        "completed",
        "not verified: a cause",
    ]  # fmt: skip


def test_a_fine_tuning_ends_with_the_losses_of_its_first_and_last_claim() -> None:
    metrics = TrainingMetrics().with_claimed_losses(0, 2, struct.pack("<2f", 3.5, 3))
    metrics = metrics.with_claimed_losses(2, 20, struct.pack("<20f", *[2] * 18, 0.75, 0.25))
    for unusable in (b"", b"abc", struct.pack("<f", float("nan"))):
        assert metrics.with_claimed_losses(22, 1, unusable) == metrics
    result = replace(ended(Outcome.COMPLETED, "", {}), files={"adapter": "out"}, training_loss=metrics.training_loss())
    assert last_lines(result)[-6:] == [
        "loss before   3.5 (training loss of the first step, as reported by the worker)",
        "loss after    0.5 (mean training loss of the last 2 steps)",
        "to serve it   cyxnode models add NAME --from out",
        "for Ollama    cyxnode export out --format gguf --output NAME.gguf",
        "to score it   cyxnode eval out TEST_FILE",
        "to chat       cyxnode chat --model out",
    ]


@pytest.mark.parametrize("uses_template", [True, False])
def test_eval_is_not_suggested_after_plain_texts(tmp_path, uses_template) -> None:
    (tmp_path / "adapter_config.json").write_text("{}")
    (tmp_path / "prompting.json").write_text(json.dumps({"uses_template": uses_template}))
    lines = last_lines(replace(ended(Outcome.COMPLETED, "", {}), files={"adapter": str(tmp_path)}))
    assert any(line.startswith("to score it") for line in lines) == uses_template
    assert lines[-1].startswith("to chat")


def test_the_hints_of_a_sweep_name_its_best_run(capsys) -> None:
    files = {"adapter": "/results/rates-2/4gwY.adapter"}
    run = SweepRun("rates-2", {}, 0.5, JobState.ENDED, Outcome.COMPLETED, "", "", None, "4gwY", files)
    print_sweep(Sweep("rates", (run,)), as_json=False, shows_prices=False)
    assert capsys.readouterr().out.splitlines()[-5:] == [
        "adapter       /results/rates-2/4gwY.adapter",
        "to serve it   cyxnode models add NAME --from rates-2",
        "for Ollama    cyxnode export rates-2 --format gguf --output NAME.gguf",
        "to score it   cyxnode eval rates-2 TEST_FILE",
        "to chat       cyxnode chat --model rates-2",
    ]


def test_an_unsold_job_shows_only_its_reason_and_the_explain_command() -> None:
    lines = last_lines(ended(Outcome.UNSOLD, "nobody bid", None))
    assert lines[1].endswith("unsold: nobody bid") and lines[2].endswith(f"cyxnode job explain {lines[0][14:]}")
    assert len(lines) == 3


def test_the_final_loss_names_its_data():
    result = replace(ended(Outcome.COMPLETED, "", {}), files={"weights": "w"})
    for source, suffix in ("validation_loss", ", on the validation set"), ("epoch_loss", ", as means over an epoch"):
        lines = last_lines(replace(result, training_metrics={source: 4.5, "final_loss": 4.5}))
        assert f"end metrics   final_loss 4.5{suffix}" in lines
    without_progress = last_lines(replace(result, training_metrics={"final_loss": 4.5}))
    assert "end metrics   final_loss 4.5, on the validation set" in without_progress
    lines = last_lines(replace(result, training_metrics={"validation_loss": 4.5, "best_epoch": 2}))
    assert "end metrics   best_epoch 2 (counted from 0), on the validation set" in lines
