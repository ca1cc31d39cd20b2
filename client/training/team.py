"""Several nodes train one module by DiLoCo. Each trains on its share of the examples and keeps its own optimizer state;
after each round the buyer combines their weights with an outer step (`outer_step.py`).

Each share of a round is an ordinary job, sold, verified and paid by itself, so nobody has to trust a sum that peers
have made. The optimizer state travels in the job's result, where jurors check it.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import partial

import numpy as np
from msgspec import UNSET
from msgspec.structs import replace as altered
from numpy.typing import NDArray

from ...executor.data.columns import blob
from ...executor.data.plan import training_blob
from ...executor.data.scratch import joined
from ...executor.data.tensors import write_tensors
from ...executor.data.token_blob import write_token_blob
from ...executor.program.check import read_program
from ...executor.steps.delivery import OPTIMIZER_STATE, first_weights, split_result
from ...executor.steps.optimizer import table_of
from ...executor.steps.optimizer_table import OptimizerTable, read_table
from ...executor.steps.order import check_order, steps_of
from ...frontend.capture.placeholders import stays_shapes_only
from ...frontend.jobs.job import PreparedJob
from ...frontend.jobs.order import request_of
from ...protocol.envelope.cid import cid_of
from ...protocol.errors import ExecutionFailed, LocalError
from ...protocol.order import TrainOrder
from ...protocol.units import MicroCyx
from ...scheduler.buyer.log.account import Money
from ...scheduler.buyer.recorder import EarlyStopping
from ...scheduler.buyer.request import JobRequest, Measured, News
from ...scheduler.buyer.terms import JobTerms
from ..requester.client import Client
from ..requester.result import Result
from .chart import HELD_OUT
from .following import ProgressTracker, end_metrics
from .measuring import measured_means
from .outer_step import OuterOptimizer
from .sample_loss import sample_loss


class Team:
    """A training on `nodes` nodes, whose weights are combined `rounds` times: by default after each epoch."""

    def __init__(self, prepared: PreparedJob, terms: JobTerms) -> None:
        """Raises LocalError when the work cannot be divided so."""
        for name in filter(partial(getattr, prepared.order), ("result", "save_steps", "eval_steps")):
            message = "does not work with nodes: no worker has the combined weights"
            fix = "leave it out, or use gpus"
            raise LocalError(message, field="best" if name == "result" else name, fix=fix)
        epochs = prepared.order.epochs
        nodes = terms.nodes or 1
        rounds = terms.rounds
        self.rounds = epochs if rounds is None else rounds
        if epochs % self.rounds:
            fix = f"a whole number that divides {epochs} epochs"
            raise LocalError(f"{rounds!r} is not allowed", field="rounds", fix=fix)
        if terms.patience is not None and stays_shapes_only(prepared.model):
            message = "needs the validation loss of the averaged weights, and the model cannot run on this machine"
            raise LocalError(message, field="patience", fix="leave it out, or train on one node")
        self._prepared = prepared
        self._terms = terms
        self._nodes = nodes
        self.jobs = nodes * self.rounds
        budget, max_cost = (max(1, limit // self.jobs) if limit else 0 for limit in (terms.budget, terms.max_cost))
        self._terms_of_each = replace(terms, budget=MicroCyx(budget), max_cost=max_cost, patience=None)
        self._program = read_program(prepared.captured.document)
        plan = prepared.plan if prepared.tokens is None else prepared.tokens.train
        rows = self._program.training.rows
        self._batches = prepared.train.rows // nodes // rows if plan is None else plan.batches_per_epoch // nodes
        """Of each node, in each epoch."""
        if not steps_of(prepared.order, self._batches):
            message = f"leave {prepared.train.rows // nodes} examples per node, and a step needs {rows} or more"
            if prepared.tokens is not None:
                message = f"leave {self._batches} batches per node, and a step needs {prepared.order.accumulation}"
            raise LocalError(message, field="nodes", fix="use fewer nodes, or a smaller batch_size")
        self._shares: list[tuple[str, bytes | memoryview]] = []
        self._whole_per_epoch = (
            check_order(prepared.order, prepared.blobs).batches_per_epoch // prepared.order.accumulation
        )
        self._table = _schedule_of(prepared, len(self._program.document.names("trained")))
        self.first_round = self._round(0, [prepared.blobs[prepared.order.first_state]] * nodes)

    def run(self, client: Client, diary: ProgressTracker) -> tuple[Result, list[Result]]:
        """The whole training, and the jobs that it was made of. Ctrl-C cancels those of the present round, and what
        they bring counts. Raises ExecutionFailed when a round brings nothing."""
        patience = None if self._terms.patience is None else EarlyStopping(self._terms.patience)
        jobs = list[Result]()
        reason = ""
        done = 0
        requests = self.first_round
        document = self._program.document
        first = first_weights(document, self._prepared.blobs[self._prepared.order.first_state])
        outer = OuterOptimizer(first, sample_loss(self._prepared, self._program.training))
        for number in range(self.rounds):
            heard = _RoundEvents(diary, number, self.rounds, done, requests[0].units)
            done += requests[0].units
            try:
                ended, stopped = _side_by_side(client, requests, heard.hear)
            except LocalError as error:
                if error.field != "max_cost":
                    raise
                message = f"for each of {self.jobs} jobs, {error.message}"
                fix = f"allow {self.jobs} times as much as one job needs"
                raise LocalError(message, field="max_cost", fix=fix) from None
            jobs += [replace(one, weights=None) for one in ended]
            found = {place: split_result(document, one.weights) for place, one in enumerate(ended) if one.weights}
            if not found:
                raise ExecutionFailed(f"round {number + 1} produced no result: {ended[0].reason or ended[0].status}")
            results = [weights for weights, _ in found.values()]
            weights = results[0] if self._nodes == 1 else outer.step(results, last=stopped or number + 1 == self.rounds)
            news = heard.end(measured_means(self._prepared, weights))
            if stopped or (patience is not None and patience.is_over(news)):
                reason = "cancelled" if stopped or patience is None else patience.reason
                break
            if number + 1 < self.rounds:
                stand_in = next(iter(found.values()))  # for a share whose job was lost
                moments = [found.get(place, stand_in)[1] for place in range(self._nodes)]
                trained, written = ([weights[name] for name in document.names(kind)] for kind in ("trained", "written"))
                requests = self._round(number + 1, [joined([*trained, *own, *written]) for own in moments])
        jobs = [client.result(one.job) if one.money.locked_micro_cyx else one for one in jobs]  # later refunds
        money = sum((one.money for one in jobs), Money())
        last = jobs[-1]
        status = "cancelled" if reason else "settled"
        whole = Result(last.job, status, reason, money.cost_micro_cyx, write_tensors(weights), (), last.receipt)
        return replace(whole, money=money), jobs

    def _share(self, place: int, epochs: range) -> bytes | memoryview:
        """One node's data: every n-th example, or the batches of every n-th step of the batch plan."""
        train = self._prepared.train
        plan = self._prepared.plan
        nodes = self._nodes
        per_step = self._prepared.order.accumulation
        steps = np.arange(self._batches // per_step * nodes * per_step).reshape(-1, per_step)
        batches = steps[place::nodes].reshape(-1)
        if self._prepared.tokens is not None:
            return write_token_blob(self._prepared.tokens.train.share(epochs, batches))
        if plan is None:
            return blob(train.take(slice(place, train.rows // nodes * nodes, nodes)))
        return training_blob(*plan.share(train, epochs, batches))

    def _round(self, number: int, states: Sequence[bytes | memoryview]) -> list[JobRequest]:
        """An order for each share. It goes through its part of the whole training's schedule, in fewer steps."""
        whole = self._prepared.order
        terms = self._terms_of_each
        prepared = self._prepared
        epochs = whole.epochs // self.rounds
        per_epoch = self._batches // whole.accumulation
        steps = _steps_of_round(whole, self._whole_per_epoch, per_epoch, number * epochs, epochs)
        if not self._shares or prepared.plan is not None or prepared.tokens is not None:
            shares = (self._share(place, range(number * epochs, (number + 1) * epochs)) for place in range(self._nodes))
            self._shares = [(cid_of(share), share) for share in shares]
        table = None if self._table is None else self._table.at_steps(steps).encode()
        part = altered(
            whole,
            optimizer_steps=number * epochs * per_epoch or UNSET,
            also_deliver=OPTIMIZER_STATE if number + 1 < self.rounds else UNSET,
            validation=None,
            epochs=epochs,
            steps=len(steps),
            schedule="constant",
            warmup=0,
            optimizer_table=UNSET if table is None else cid_of(table),
        )
        common = {cid: prepared.blobs[cid] for cid in (whole.program, whole.fixed) if cid is not None}
        common |= {} if table is None else {cid_of(table): table}
        return [
            request_of(
                altered(
                    part,
                    train=cid,
                    first_state=first,
                    seed=(whole.seed + number * self._nodes + place) % 2**53,
                    secret=os.urandom(32),
                ),
                {**common, first: state, cid: share},
                terms,
            )
            for place, ((cid, share), state) in enumerate(zip(self._shares, states, strict=True))
            for first in [cid_of(state)]
        ]


def _schedule_of(prepared: PreparedJob, tensors: int) -> OptimizerTable | None:
    """The optimizer's settings over the whole training; None if the order's own fields hold for every step."""
    order = prepared.order
    if isinstance(order.optimizer_table, str):
        return read_table(prepared.blobs[order.optimizer_table], order.optimizer, tensors=tensors, steps=order.steps)
    return table_of(order, tensors) if order.warmup or order.schedule != "constant" else None


def _steps_of_round(
    whole: TrainOrder, whole_per_epoch: int, per_epoch: int, first_epoch: int, epochs: int
) -> NDArray[np.int64]:
    """For each step of a node, the step of the whole training at which as much of the data has been seen."""
    steps = np.arange(first_epoch * per_epoch, (first_epoch + epochs) * per_epoch) * whole_per_epoch // per_epoch
    return steps[steps < whole.steps]


class _RoundEvents:
    """What the first node of a round tells, as news of the whole training."""

    def __init__(self, diary: ProgressTracker, number: int, rounds: int, steps_before: int, steps: int) -> None:
        self._diary = diary
        self._before = number
        self._rounds = rounds
        self._steps_before = steps_before
        self._ms_before = end_metrics(diary.rows).get("total_time_ms", 0)
        self._last = Measured((number + 1) / rounds, steps_before + steps, number, {}, {}, 0.0, 0.0)

    def hear(self, news: News) -> None:
        """The next one. That its job is done does not say so of the training."""
        if isinstance(news, Measured):
            metrics = {name: value for name, value in news.metrics.items() if not name.startswith(("final_", "best_"))}
            if "total_time_ms" in metrics:
                metrics["total_time_ms"] += self._ms_before
            self._last = replace(
                news,
                share=(self._before + news.share) / self._rounds,
                step=self._steps_before + news.step,
                epoch=self._before,
                metrics=metrics,
            )
            self._diary.hear(self._last)
        elif news.name not in ("completed", "cancelled"):
            self._diary.hear(news)

    def end(self, held_out: Mapping[str, float]) -> Measured:
        """With what the mean of all weights is worth."""
        named = {HELD_OUT + name: value for name, value in held_out.items()}
        news = replace(self._last, validation=held_out, metrics={**self._last.metrics, **named})
        self._diary.hear(news)
        return news


def _side_by_side(
    client: Client, requests: Sequence[JobRequest], hear: Callable[[News], None]
) -> tuple[list[Result], bool]:
    """The results of all, and whether an interruption has ended them early. Whatever else breaks this off cancels all,
    and is raised when that is done."""
    jobs = list[str]()
    try:
        for request in requests:
            jobs.append(client.submit(request, wait=False))
        for news in client.watch(jobs[0]):
            hear(news)
        return [client.result(job) for job in jobs], False
    except BaseException as error:
        for job in jobs:
            client.cancel(job)
        results = [client.result(job) for job in jobs]
        if not isinstance(error, KeyboardInterrupt) or not any(one.is_there for one in results):
            raise
        return results, True
