"""`max_cost`, `instalment` and `memory_mb` on their way from the user to the order."""

from __future__ import annotations

import inspect
from datetime import timedelta

import pytest

from cyxnode.cli.submit.capturing import dry_run_job
from cyxnode.client.requester.packed import read_packed, write_packed
from cyxnode.client.training.train import TrainOptions, train
from cyxnode.prepare.request import prepare_request
from cyxnode.protocol.errors import LocalError
from cyxnode.protocol.units import base58
from cyxnode.scheduler.buyer.terms import TERMS, JobTerms, TermKeywords
from support.market.node_world import sample_request
from support.processes.commands import in_process

JOB = """
import torch
model = torch.nn.Linear(2, 1)
data = torch.randn(40, 2), torch.randn(40, 1)
batch_size = 8
max_cost = "2.5 CYX"
"""


def test_max_cost_comes_from_the_job_file_unless_the_caller_overrides_it(tmp_path):
    (tmp_path / "job.py").write_text(JOB)
    order = prepare_request(tmp_path / "job.py")
    assert [prepare_request(order, max_cost=limit).terms.max_cost for limit in (None, 3, "0.7")] == [
        2_500_000,
        3_000_000,
        700_000,
    ]
    with pytest.raises(LocalError, match=r"max_cost: 0\.100000 CYX is too little"):
        dry_run_job(prepare_request(order, max_cost=0.1), as_json=True)


@pytest.mark.parametrize("value", [0, "0", -1, "", "two", True, float("nan"), "0.0000001"])
def test_an_invalid_max_cost_is_not_read_as_unlimited(value):
    with pytest.raises(LocalError) as refused:
        prepare_request(sample_request(), max_cost=value)
    assert refused.value.field == "max_cost"


def test_a_packed_order_keeps_max_cost_and_is_unchanged_without_it(tmp_path):
    write_packed(prepare_request(sample_request(), max_cost=2), tmp_path / "with")
    write_packed(sample_request(), tmp_path / "without")
    assert [read_packed(tmp_path / name).terms.max_cost for name in ("with", "without")] == [2_000_000, 0]
    assert b"max_cost" not in (tmp_path / "without").read_bytes()


def test_instalment_and_juror_memory_reach_the_order_and_survive_packing(tmp_path):
    (tmp_path / "job.py").write_text(JOB + 'instalment = "10m"\nmemory_mb = 8_000\n')
    write_packed(prepare_request(tmp_path / "job.py"), tmp_path / "packed")
    order = read_packed(tmp_path / "packed")
    assert (order.size.memory_mb, order.size.juror_memory_mb) == (8_000, 1_024)
    durations = (None, "90s", "0.5h", "2 min", timedelta(minutes=1))
    assert [prepare_request(order, instalment=one).terms.instalment_s for one in durations] == [600, 90, 1_800, 120, 60]


@pytest.mark.parametrize("value", [10, "10", "", "31m", "0s", "0.4s", "-5m", "1d", "1m30s", True, timedelta(hours=1)])
def test_an_instalment_has_a_unit_and_lasts_30_minutes_at_most(value):
    with pytest.raises(LocalError, match="from 1s to 30m") as refused:
        prepare_request(sample_request(), instalment=value)
    assert refused.value.field == "instalment"


def test_every_term_is_a_keyword_of_train():
    keywords = {*inspect.signature(train).parameters, *TrainOptions.__annotations__}
    assert TERMS.keys() <= keywords and TermKeywords.__annotations__.keys() <= TERMS.keys()


def test_flags_replace_the_terms_of_a_job_file(tmp_path):
    (tmp_path / "job.py").write_text(JOB + 'region = "us"\n')
    (tmp_path / "network.toml").write_text("min_jurors = 20\n")  # for providers
    flags = "--region eu --memory-mb 3000 --value-of-time 0.5 --required-device cpu --patience 2 --min-jurors 2 --pack"
    done = in_process(tmp_path, "submit", "train", str(tmp_path / "job.py"), *flags.split(), str(tmp_path / "packed"))
    assert done.returncode == 0, done.stderr
    order = read_packed(tmp_path / "packed")
    assert order.size.memory_mb == 3_000
    assert order.terms == JobTerms(
        max_cost=2_500_000,
        region="eu",
        worth_micro_per_s=500_000,
        device="cpu",
        patience=2,
        min_jurors=2,
        min_memory_mb=3_000,
    )


def test_a_packed_order_keeps_the_choice_of_workers(tmp_path):
    nodes = [base58(bytes([number]) * 32) for number in (1, 2)]
    request = prepare_request(sample_request(), node=nodes, no_jury=True, replace_after=45)
    write_packed(request, tmp_path / "order")
    assert read_packed(tmp_path / "order").terms == request.terms


@pytest.mark.parametrize("terms", [{"no_jury": "false"}, {"no_jury": True, "min_jurors": 1}])
def test_an_unclear_no_jury_is_refused(terms):
    with pytest.raises(LocalError, match="no_jury: "):
        prepare_request(sample_request(), **terms)


@pytest.mark.parametrize(
    ("arguments", "line", "wait_s"),
    [
        ("--wait 10m JOB", "", 600),
        ("JOB --wait=2d", 'wait = "1h"', 172_800),
        ("JOB", 'wait = "1h"', 3_600),
        ("JOB", "wait = 0\nstop = wait > 3\nassert not stop", 0),
    ],
)
def test_wait_is_a_duration_and_a_stored_wait_true_is_dropped(tmp_path, arguments, line, wait_s):
    (tmp_path / "job.py").write_text(JOB + line)
    (tmp_path / "config.toml").write_text("[submit.train]\nwait = true\n")
    words = [str(tmp_path / "job.py") if word == "JOB" else word for word in arguments.split()]
    process = in_process(tmp_path, "submit", "train", *words, "--pack", str(tmp_path / "packed"))
    assert process.returncode == 0, process.stderr
    assert read_packed(tmp_path / "packed").terms.wait_s == wait_s


@pytest.mark.parametrize("value", ["10", "0s", "-5m", "1h30m", "400d"])
def test_a_wait_that_is_no_valid_duration_is_refused(tmp_path, value):
    process = in_process(tmp_path, "submit", "train", "job.py", "--wait", value)
    assert process.returncode == 2
    assert "such as 10m or 12h" in process.stderr
