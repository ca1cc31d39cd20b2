"""Tests training one module on several nodes. The market is simulated, and the computation is real."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import nullcontext
from dataclasses import replace
from types import SimpleNamespace
from typing import Any, cast

import numpy as np
import pytest
import torch
import trio
from torch import nn
from torch.nn import functional
from trio.testing import MockClock

import cyxnode
from cyxnode.cli.job.record_text import record_lines
from cyxnode.cli.submit.team import train_team
from cyxnode.client.requester.client import Client
from cyxnode.client.requester.estimate import estimate_of
from cyxnode.client.requester.result import Result
from cyxnode.client.requester.results import save_combined
from cyxnode.client.training.following import ProgressTracker, follow
from cyxnode.client.training.outer_step import OuterOptimizer, mean_of
from cyxnode.client.training.training import Training
from cyxnode.executor.data.tensors import read_tensors
from cyxnode.executor.steps.computation import Computation
from cyxnode.executor.steps.order import check_order
from cyxnode.executor.training.work import TrainingWork
from cyxnode.prepare.jobs.job import Job, prepare
from cyxnode.prepare.jobs.order import Recipe
from cyxnode.protocol.errors import ExecutionFailed, LocalError
from cyxnode.protocol.evidence.verification import FailedClaim, Verification
from cyxnode.protocol.order import TrainOrder, encode_order
from cyxnode.protocol.ports.compute import Order, WorkDone
from cyxnode.protocol.units import base58
from cyxnode.scheduler.buyer.log.account import Money
from cyxnode.scheduler.buyer.log.blocker import JobPaused
from cyxnode.scheduler.buyer.log.phases import Outcome
from cyxnode.scheduler.buyer.quote import Quote
from cyxnode.scheduler.buyer.request import JobRequest, JobUpdate, Measured, Stage
from cyxnode.scheduler.buyer.terms import terms_of
from cyxnode.simulation.world.world import BALANCE, open_world
from support.market.node_world import PLAN, add_nodes
from support.processes import commands
from support.training.training_orders import result_of

NODES = 3
EPOCHS = 4


class Market:
    """Trains each submitted job immediately. Jobs in `lost` give no result, and job `interrupted` is interrupted."""

    def __init__(self, lost=(), interrupted=-1, changes=None) -> None:
        self.lost = lost
        self.changes = changes or {}  # of the results, by job
        self.interrupted = interrupted
        self.wishes = list[JobRequest]()
        self.cancelled = list[str]()

    def submit(self, job_request: JobRequest, wait: bool = True) -> str:
        self.wishes.append(job_request)
        return str(len(self.wishes) - 1)

    def watch(self, job: str, *, after: int = 0) -> Iterator[JobUpdate]:
        if int(job) == self.interrupted and not self.cancelled:
            raise KeyboardInterrupt
        steps = self.wishes[int(job)].units
        yield Measured(0.5, steps // 2, 0, {"loss": 1.0}, {}, 0.1, 0.01)
        yield Stage("completed", 0, "")

    def cancel(self, job: str) -> None:
        self.cancelled.append(job)

    def result(self, job: str) -> Result:
        weights = None if int(job) in self.lost else _trained(self.wishes[int(job)])
        outcome, reason = (Outcome.COMPLETED, "") if weights else (Outcome.FAILED, "lost")
        result = Result(job, outcome, reason, 7, weights, (), {"of": job}, money=Money.of_sum(7))
        return replace(result, **self.changes.get(int(job), {}))


def _trained(job_request: JobRequest) -> bytes:
    done: WorkDone = result_of(
        TrainingWork(Order(encode_order(job_request.order), job_request.blobs), torch.device("cpu")).work()
    )
    return done.result


def job_of() -> Job:
    torch.manual_seed(3)
    x = torch.randn(400, 4)
    return Job(
        model=nn.Sequential(nn.Linear(4, 8), nn.BatchNorm1d(8), nn.Linear(8, 1)),
        data=(x, x @ torch.tensor([[1.0], [-1.0], [2.0], [0.5]])),
        loss=functional.mse_loss,
        batch_size=10,
        recipe=Recipe(epochs=EPOCHS, learning_rate=0.02, schedule="linear", warmup=3),
    )


def team_of(nodes: int = NODES, rounds: int | None = None, **terms: Any) -> Training:
    return Training(prepare(job_of()), terms_of({**terms, "nodes": nodes, "rounds": rounds}))


def run(training: Training, market: Market) -> tuple[Result, list[Result], ProgressTracker, list[float]]:
    bar = list[float]()
    tracker = ProgressTracker(lambda share, text: bar.append(share), lambda row: None)
    outcome = follow(cast(Client, market), training.plan, tracker)
    return outcome.result, list(outcome.jobs), tracker, bar


def rates_of(job_request: JobRequest) -> list[float]:
    compute = Computation(check_order(cast(TrainOrder, job_request.order), job_request.blobs), torch.device("cpu"))
    return [compute.optimizer(step).rate for step in range(job_request.units)]


def test_a_scheduler_by_epochs_and_max_steps_hold_for_every_node() -> None:
    model = nn.Linear(4, 1)
    x = torch.randn(120, 4)
    market = Market()
    scheduler = torch.optim.lr_scheduler.StepLR(torch.optim.SGD(model.parameters(), 0.5), 1, 0.5)
    recipe = Recipe(scheduler=scheduler, scheduler_interval="epoch", max_steps=30)
    prepared = prepare(Job(model=model, data=(x, x[:, :1]), validation=0, batch_size=10, recipe=recipe))
    run(Training(prepared, terms_of({"nodes": NODES})), market)
    assert list(map(rates_of, market.wishes[::NODES])) == [[0.5] * 4, [0.25] * 4, [0.125] * 2]


def test_a_module_learns_from_all_shards() -> None:
    market = Market()
    result, jobs, tracker, bar = run(team_of(budget=12, node=base58(bytes(32)), no_jury=True), market)
    orders = [cast(TrainOrder, job_request.order) for job_request in market.wishes]
    assert len(jobs) == len(orders) == NODES * EPOCHS and result.cost_micro_cyx == 7 * len(jobs)
    assert len({order.train for order in orders}) == NODES and len({order.seed for order in orders}) == len(orders)
    firsts = [
        Computation(check_order(job_request.order, job_request.blobs), torch.device("cpu")).first
        for job_request in market.wishes
    ]
    assert len({one["w.0.weight"].numpy().tobytes() for one in firsts}) == EPOCHS, "a round has one set of weights"
    for earlier, first in zip(market.wishes, firsts[NODES:], strict=False):
        saved_moments = read_tensors(_trained(earlier))["optimizer:exp_avg_sq:0.weight"]
        assert saved_moments.any() and np.array_equal(saved_moments, first["v.0.weight"].numpy()), (
            "each share keeps its own moments"
        )
    rates = [rate for job_request in market.wishes[::NODES] for rate in rates_of(job_request)]
    assert rates[0] == pytest.approx(0.02 / 3) and rates[1:] == sorted(set(rates[1:]), reverse=True)
    assert rates[-1] < 0.001, "they follow the schedule of the whole"
    assert {job_request.terms.budget for job_request in market.wishes} == {1_000_000}
    assert all(
        job_request.terms.sellers.only == {bytes(32)} and job_request.terms.no_jury for job_request in market.wishes
    )
    losses = [row["validation_loss"] for row in tracker.rows if "validation_loss" in row]
    assert len(losses) == EPOCHS and losses[-1] < losses[0] / 2
    assert result.start_comparison.initial_loss > result.start_comparison.result_loss == losses[-1]
    assert [row["epoch"] for row in tracker.rows] == list(range(EPOCHS))
    assert bar == sorted(bar) and result.outcome == "completed"
    assert result.weights is not None and set(read_tensors(result.weights)) >= {"0.weight", "1.running_mean"}


@pytest.mark.parametrize("labels", [torch.arange(400) % 2, torch.arange(400) // 200], ids=["alternating", "sorted"])
@pytest.mark.parametrize("has_loader", [False, True])
def test_each_node_gets_every_class(labels, has_loader) -> None:
    data = torch.arange(400.0)[:, None], labels
    loader = torch.utils.data.DataLoader(torch.utils.data.TensorDataset(*data))
    job = Job(model=nn.Linear(1, 2), data=loader if has_loader else data, validation=0)
    requests = Training(prepare(job), terms_of({"nodes": 2})).plan.rounds.first_round
    shards = [read_tensors(request.blobs[request.order.train]) for request in requests]
    assert all(80 <= shard["y"].sum() <= 120 for shard in shards)
    assert sorted(np.concatenate([shard["x"].ravel() for shard in shards])) == list(range(400))


@pytest.mark.parametrize(("lost", "bought_again"), [({1, 2}, [1, 2]), ({0, 3}, [0, 0]), ({3, 4, 5}, [3, 4, 5])])
def test_a_lost_share_is_bought_again_and_the_weights_are_the_same(lost, bought_again) -> None:
    market = Market(lost=lost)
    result, jobs, _, _ = run(team_of(rounds=2), market)
    assert result.outcome == "completed" and result.weights == run(team_of(rounds=2), Market())[0].weights
    assert len(jobs) == 2 * NODES + len(lost) and result.cost_micro_cyx == 7 * len(jobs)
    orders = [request.order for request in market.wishes]
    assert [orders.index(order) for index, order in enumerate(orders) if order in orders[:index]] == bought_again


@pytest.mark.parametrize(("paused_job", "lost"), [("4", ()), ("3", {1})], ids=["in round 2", "bought again"])
def test_a_share_whose_worker_has_left_is_cancelled_and_bought_again(paused_job, lost) -> None:
    class PausingMarket(Market):
        def result(self, job: str) -> Result:
            if job == paused_job and job not in self.cancelled:
                raise JobPaused("no other worker accepts the job", field="job", fix="wait")
            return super().result(job)

    market = PausingMarket(lost, changes={int(paused_job): {"outcome": Outcome.CANCELLED}})
    result = run(team_of(rounds=2), market)[0]
    assert result.outcome == "completed" and market.cancelled == [paused_job]
    assert result.weights == run(team_of(rounds=2), Market())[0].weights


def test_a_share_that_is_bought_again_gets_what_is_left_of_its_limits() -> None:
    market = Market(lost={1})
    run(team_of(rounds=1, max_cost="0.00003", budget="0.00006"), market)
    assert [request.terms.max_cost for request in market.wishes] == [10, 10, 10, 3]
    assert market.wishes[-1].terms.budget == 13
    market = Market(lost={1, 3})
    assert run(team_of(rounds=1, max_cost="0.00003"), market)[0].outcome == "failed" and len(market.wishes) == 4


REFUSED = Verification(failed_claims=(FailedClaim("job", base58(bytes(32)), 1),))


@pytest.mark.parametrize(
    ("market", "outcome", "purchases"),
    [
        (Market(lost={1, 3, 4}), "failed", 5),
        (Market(lost=range(3, 99)), "failed", 12),
        (Market(changes={1: {"outcome": Outcome.FAILED, "reason": "the loss is not finite"}}), "failed", 3),
        (Market(lost={1}, changes={1: {"verification": REFUSED}}), "failed", 3),  # Another draw needs consent.
        (Market(changes={1: {"outcome": Outcome.CANCELLED, "reason": "cancelled"}}), "cancelled", 3),
    ],
    ids=["lost three times", "a whole later round", "diverged", "refused", "cancelled by another process"],
)
def test_a_run_with_an_incomplete_share_ends_with_its_weights_and_is_not_completed(market, outcome, purchases):
    result, _, _, _ = run(team_of(rounds=2), market)
    assert (result.outcome, len(market.wishes)) == (outcome, purchases) and result.weights and result.reason


def test_a_run_whose_first_round_gives_nothing_fails() -> None:
    market = Market(lost=range(3))
    with pytest.raises(ExecutionFailed, match="round 1 produced no result: lost"):
        run(team_of(), market)
    assert len(market.wishes) == NODES


def test_an_interruption_returns_the_partial_result() -> None:
    market = Market(interrupted=NODES)
    result, jobs, _, _ = run(team_of(), market)
    assert market.cancelled == ["3", "4", "5"] and len(jobs) == 2 * NODES
    assert (result.outcome, result.reason) == ("cancelled", "cancelled") and result.weights is not None


async def test_the_estimate_is_that_of_the_jobs_that_are_then_ordered(autojump_clock: MockClock) -> None:
    job = job_of()
    market = Market()
    settings = {"loss": job.loss, "batch_size": job.batch_size, "recipe": job.recipe, "budget": 60}
    run(team_of(rounds=2, budget=60), market)
    async with open_world(PLAN) as world:
        await add_nodes(world, 4)
        await world.open_requester(buyer := world.new_peer("buyer", micro_cyx=BALANCE), print)
        await trio.sleep(6)
        client: Any = SimpleNamespace(estimate=lambda request: estimate_of(buyer.service, Quote.of(request)))
        whole = cyxnode.estimate(job.model, job.data, nodes=NODES, rounds=2, client=client, **settings)
        each = [client.estimate(one) for one in market.wishes]
    assert (whole.jobs, whole.budget_micro_cyx, whole.reason) == (len(each), 60_000_000, "")
    assert whole.cost_high_micro_cyx == pytest.approx(sum(one.cost_high_micro_cyx for one in each), rel=0.01)
    assert whole.duration_high_s == sum(one.duration_high_s for one in each[::NODES]) > 0


def test_patience_stops_the_rounds_early() -> None:
    team = team_of(nodes=1, patience=1)
    stubborn = Market()
    stubborn.result = lambda job: Result(job, Outcome.COMPLETED, "", 0, _trained(stubborn.wishes[0]), (), None)  # type: ignore[method-assign]
    result, jobs, _, _ = run(team, stubborn)
    assert len(jobs) == 2 and "validation loss did not improve" in result.reason
    assert result.outcome == "stopped early"


def test_patience_that_runs_out_in_the_last_round_stops_nothing() -> None:
    stubborn = Market()
    stubborn.result = lambda job: Result(job, Outcome.COMPLETED, "", 0, _trained(stubborn.wishes[0]), (), None)  # type: ignore[method-assign]
    result, jobs, _, _ = run(team_of(nodes=1, patience=1, rounds=2), stubborn)
    assert (len(jobs), result.outcome) == (2, "completed")


@pytest.mark.parametrize(
    ("nodes", "rounds", "field"), [(0, None, "nodes"), (2.0, None, "nodes"), (2, 3, "rounds"), (2, 0, "rounds")]
)
def test_invalid_node_and_round_counts_are_refused(nodes: Any, rounds: Any, field: str) -> None:
    with pytest.raises(LocalError) as caught:
        team_of(nodes, rounds)
    assert caught.value.field == field


def test_a_shard_smaller_than_a_batch_is_refused() -> None:
    with pytest.raises(LocalError, match="leave 8 examples per node, and a step needs 10"):
        team_of(nodes=40)


def test_averaging_keeps_dtypes() -> None:
    parts = [{"w": np.array([value], np.float32), "count": np.array(value)} for value in (1, 4)]
    mean = mean_of(parts)
    assert mean["w"].tolist() == [2.5] and mean["w"].dtype == np.float32 and mean["count"] == 1


def test_nodes_share_the_batches_of_a_loader() -> None:
    x = torch.arange(13.0)[:, None]
    loader = torch.utils.data.DataLoader(list(zip(x, x / 20, strict=True)), batch_size=4)
    job = Job(model=nn.Linear(1, 1), data=loader, validation=0, recipe=Recipe(epochs=2))
    market = Market()
    run(Training(prepare(job), terms_of({"nodes": 2})), market)
    batches_by_job = []
    for job_request in market.wishes:
        batches = Computation(check_order(job_request.order, job_request.blobs), torch.device("cpu")).batches
        batches_by_job.append([batches.get(number)["x"].flatten().tolist() for number in range(job_request.units)])
    assert batches_by_job == [[[4, 5, 6, 7], [12]], [[0, 1, 2, 3], [8, 9, 10, 11]]] * 2


def test_each_node_splits_its_batches_among_its_gpus() -> None:
    x = torch.arange(16.0)[:, None]
    loader = torch.utils.data.DataLoader(list(zip(x, x / 20, strict=True)), batch_size=4)
    job = Job(model=nn.Linear(1, 1), data=loader, validation=0, recipe=Recipe(gpus=2))
    run(Training(prepare(job), terms_of({"nodes": 2})), market := Market())
    assert [(job_request.order.ranks, job_request.units) for job_request in market.wishes] == [(2, 2)] * 2
    batches = Computation(check_order(market.wishes[1].order, market.wishes[1].blobs), torch.device("cpu")).batches
    assert [batches.get(number)["x"].flatten().tolist() for number in range(4)] == [[0, 1], [2, 3], [8, 9], [10, 11]]


@pytest.mark.parametrize(
    "settings",
    [{"optimizer": "adamw"}, {"optimizer": "sgd", "momentum": 0.9, "dampening": 0.5}],
    ids=["adamw", "sgd"],
)
def test_rounds_of_one_node_reach_the_weights_of_an_unbroken_training(settings):
    x = torch.randn(24, 4)
    loader = torch.utils.data.DataLoader(list(zip(x, x[:, :1], strict=True)), batch_size=8)
    recipe = Recipe(epochs=3, learning_rate=0.05, **settings)
    prepared = prepare(Job(model=nn.Linear(4, 1), data=loader, validation=0, recipe=recipe))
    results = [
        run(Training(prepared, terms_of({"nodes": 1, "rounds": rounds})), Market())[0].weights for rounds in (1, 3)
    ]
    assert bytes(results[0]) == bytes(results[1])


def test_validation_metrics_are_only_those_that_the_user_knows():
    x = torch.randn(100, 4)
    prepared = prepare(Job(model=nn.Linear(4, 2), data=(x, (x[:, 0] > 0).long()), batch_size=8))
    row = run(Training(prepared, terms_of({"nodes": 2})), Market())[2].rows[-1]
    assert {name for name in row if name.startswith("validation_")} == {"validation_loss", "validation_accuracy"}


def test_the_outer_step_is_pytorchs_nesterov_sgd():
    weight = torch.nn.Parameter(torch.tensor([1.0, -2.0]))
    reference = torch.optim.SGD([weight], lr=0.7, momentum=0.9, nesterov=True)
    outer = OuterOptimizer({"w": weight.detach().numpy().copy()})
    for moved in ([0.5, 0.25], [0.25, -1.0], [-0.5, 0.125]):
        mean = weight.detach().numpy() - np.float32(moved)
        weight.grad = torch.tensor(moved)
        reference.step()
        assert outer.step([{"w": mean - 1}, {"w": mean + 1}], last=False)["w"] == pytest.approx(
            weight.tolist(), abs=1e-6
        )
    assert outer.step([{"w": mean}], last=True)["w"] == pytest.approx(mean)


@pytest.mark.parametrize(("best", "chosen"), [(-2.0, -0.66), (-0.1, -0.165), (0.0, 0.0), (np.nan, 0.0)])
def test_an_outer_step_that_overshoots_is_shortened(best, chosen):
    outer = OuterOptimizer({"w": np.float32([1.0])}, lambda weights: (abs(weights["w"][0] - best), weights))
    assert outer.step([{"w": np.float32([0.0])}], last=True)["w"] == pytest.approx([chosen], abs=1e-6)


def test_a_sample_that_the_model_cannot_evaluate_is_reported_and_the_mean_is_kept():
    def loss(output, target):
        return functional.mse_loss(output.view(8), target.view(8))

    x = torch.randn(96, 4)
    prepared = prepare(Job(model=nn.Linear(4, 1), data=(x, x[:, :1]), loss=loss, validation=0, batch_size=8))
    market = Market()
    with pytest.warns(UserWarning, match="only averaged"):
        result = run(Training(prepared, terms_of({"nodes": 2})), market)[0]
    mean = mean_of([read_tensors(_trained(job_request)) for job_request in market.wishes])
    assert np.array_equal(read_tensors(result.weights)["weight"], mean["weight"])


def test_batch_norm_statistics_are_those_of_the_combined_weights():
    team = team_of()
    before = {name: value.clone() for name, value in team.prepared.model.state_dict().items()}
    weights = read_tensors(run(team, Market())[0].weights)
    inputs = team.prepared.train.arrays["x"] @ weights["0.weight"].T + weights["0.bias"]
    assert weights["1.running_mean"] == pytest.approx(inputs.mean(0), abs=1e-5)
    assert all(torch.equal(value, before[name]) for name, value in team.prepared.model.state_dict().items())
    assert team.prepared.model[1].momentum == 0.1


def test_a_result_that_could_not_hold_the_optimizer_state_is_refused_before_it_is_sold():
    model = nn.Sequential()
    x = torch.randn(40, 4)
    model.add_module("n" * 240, nn.Linear(4, 1))
    prepared = prepare(Job(model=model, data=(x, x[:, :1]), validation=0, batch_size=10, recipe=Recipe(epochs=2)))
    with pytest.raises(LocalError, match="optimizer state"):
        Training(prepared, terms_of({"nodes": 2}))


def test_the_command_prints_the_combined_result_as_json(tmp_path, monkeypatch):
    class MarketClient(Market, nullcontext):
        def __enter__(self):
            return self

    monkeypatch.setattr("cyxnode.cli.submit.options.SubmitOptions.client", lambda _: MarketClient())
    monkeypatch.setattr("cyxnode.cli.submit.options.SubmitOptions.check_network", lambda options: options)
    monkeypatch.setattr("cyxnode.cli.submit.options.SubmitOptions.results_folder", lambda _: tmp_path)
    (tmp_path / "job.py").write_text(
        "import torch\n"
        "model, data = torch.nn.Linear(4, 1), (torch.randn(80, 4), torch.randn(80, 1))\n"
        "batch_size, epochs, nodes = 10, 1, 2\n"
    )
    done = commands.in_process(tmp_path, "submit", "train", str(tmp_path / "job.py"), "--json")
    assert done.returncode == 0, done.stderr
    assert json.loads(done.stdout)["jobs"] == ["0", "1"]


@pytest.mark.filterwarnings("ignore:.*also trained on")
def test_step_zero_is_evaluated_and_a_worse_result_says_so(tmp_path):
    torch.manual_seed(0)
    model = nn.Linear(4, 1)
    x = torch.randn(40, 4)
    outputs = model(x).detach()
    market = Market()
    market.account = SimpleNamespace(folder=tmp_path)
    settings = {"validation": (x, outputs - 1), "batch_size": 10, "epochs": 2, "lr": 0.1, "nodes": 2}
    with pytest.warns(UserWarning, match=r"worse than the start.* was 1 at step 0"):
        trained = cyxnode.train(model, (x, outputs + 5), client=market, **settings)
    assert trained.record.curves()["validation_loss"].values[0] == pytest.approx(1)
    links = [json.loads(request.run) for request in market.wishes]
    assert {link["id"] for link in links} == {trained.record.id}
    assert [(link.get("node", 0), link.get("steps_before", 0)) for link in links] == [(0, 0), (1, 0), (0, 2), (1, 2)]


def test_the_command_names_each_round_and_the_verification(tmp_path, capsys):
    options = SimpleNamespace(
        output=tmp_path, results_folder=lambda: tmp_path, client=lambda: nullcontext(Market()), as_json=False
    )
    train_team(options, team_of(nodes=2, rounds=2), lambda row: None)
    summary, log = capsys.readouterr()
    assert "\nverification  " in summary
    assert all(f"round          {number} of 2" in log for number in (1, 2))


def test_the_status_of_a_run_names_its_combined_weights(tmp_path):
    market = Market()
    market.account = SimpleNamespace(folder=tmp_path)
    data = torch.ones(40, 4), torch.ones(40, 1)
    run = cyxnode.train(nn.Linear(4, 1), data, client=market, batch_size=10, nodes=2, validation=0)
    weights, _ = save_combined("job", b"weights", {}, tmp_path)
    run.record.finish({"weights": weights})
    assert f"run weights   {weights}" in record_lines(run.record, "job")
