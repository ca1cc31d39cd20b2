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
from msgspec import UNSET, structs
from numpy.typing import NDArray

from ...executor.data.columns import blob
from ...executor.data.plan import training_blob
from ...executor.data.scratch import join_arrays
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
from ...scheduler.buyer.request import JobRequest, JobUpdate, Measured
from ...scheduler.buyer.terms import JobTerms
from ..requester.client import Client
from ..requester.result import Result
from .chart import VALIDATION_PREFIX
from .following import ProgressTracker, end_metrics
from .measuring import validation_means
from .outer_step import OuterOptimizer
from .sample_loss import sample_loss


class Team:
    """A training run on `nodes` nodes, whose weights are combined `rounds` times (by default after each epoch)."""

    def __init__(self, prepared: PreparedJob, terms: JobTerms) -> None:
        """Divide the work and prepare the first round. Raises LocalError if the terms do not allow a division."""
        for name in filter(partial(getattr, prepared.order), ("result", "save_steps", "eval_steps")):
            message = "does not work with nodes: no worker has the combined weights"
            fix = "leave it out, or use gpus"
            raise LocalError(message, field="best" if name == "result" else name, fix=fix)
        epochs = prepared.order.epochs
        nodes = terms.nodes or 1
        rounds = terms.rounds
        self.rounds = epochs if rounds is None else rounds
        if epochs % self.rounds:
            fix = f"give a whole number that divides {epochs} epochs"
            raise LocalError(f"{rounds!r} is not allowed", field="rounds", fix=fix)
        if terms.patience is not None and stays_shapes_only(prepared.model):
            message = "needs the validation loss of the averaged weights, and the model cannot run on this machine"
            raise LocalError(message, field="patience", fix="leave it out, or train on one node")
        self._prepared = prepared
        self._terms = terms
        self._nodes = nodes
        self.jobs = nodes * self.rounds
        budget, max_cost = (max(1, limit // self.jobs) if limit else 0 for limit in (terms.budget, terms.max_cost))
        self._job_terms = replace(terms, budget=MicroCyx(budget), max_cost=max_cost, patience=None)
        self._program = read_program(prepared.captured.document)
        plan = prepared.plan if prepared.tokens is None else prepared.tokens.train
        rows = self._program.training.rows
        self._batches = prepared.train.rows // nodes // rows if plan is None else plan.batches_per_epoch // nodes
        """Batches per node and epoch."""
        if not steps_of(prepared.order, self._batches):
            message = f"leave {prepared.train.rows // nodes} examples per node, and a step needs {rows} or more"
            if prepared.tokens is not None:
                message = f"leave {self._batches} batches per node, and a step needs {prepared.order.accumulation}"
            raise LocalError(message, field="nodes", fix="use fewer nodes, or a smaller batch_size")
        self._shards: list[tuple[str, bytes | memoryview]] = []
        self._full_steps_per_epoch = (
            check_order(prepared.order, prepared.blobs).batches_per_epoch // prepared.order.accumulation
        )
        self._table = _schedule_of(prepared, len(self._program.document.names("trained")))
        self.first_round = self._round_requests(0, [prepared.blobs[prepared.order.first_state]] * nodes)

    def run(self, client: Client, tracker: ProgressTracker) -> tuple[Result, list[Result]]:
        """Run all rounds, and return the combined result and the result of each job.

        Ctrl-C cancels the current round's jobs, and their partial results are included. Raises ExecutionFailed if a
        round produces no result.
        """
        early_stopping = None if self._terms.patience is None else EarlyStopping(self._terms.patience)
        jobs = list[Result]()
        reason = ""
        steps_done = 0
        requests = self.first_round
        document = self._program.document
        initial_weights = first_weights(document, self._prepared.blobs[self._prepared.order.first_state])
        outer = OuterOptimizer(initial_weights, sample_loss(self._prepared, self._program.training))
        for number in range(self.rounds):
            round_events = _RoundEvents(tracker, number, self.rounds, steps_done, requests[0].units)
            steps_done += requests[0].units
            try:
                round_results, is_interrupted = _run_concurrently(client, requests, round_events.on_event)
            except LocalError as error:
                if error.field != "max_cost":
                    raise
                message = f"for each of {self.jobs} jobs, {error.message}"
                fix = f"allow {self.jobs} times as much as one job needs"
                raise LocalError(message, field="max_cost", fix=fix) from None
            jobs += [replace(job, weights=None) for job in round_results]
            node_states = {
                node_index: split_result(document, job.weights)
                for node_index, job in enumerate(round_results)
                if job.weights
            }
            if not node_states:
                raise ExecutionFailed(
                    f"round {number + 1} produced no result: {round_results[0].reason or round_results[0].status}"
                )
            results = [weights for weights, _ in node_states.values()]
            weights = (
                results[0]
                if self._nodes == 1
                else outer.step(results, last=is_interrupted or number + 1 == self.rounds)
            )
            event = round_events.end(validation_means(self._prepared, weights))
            if is_interrupted or (early_stopping is not None and early_stopping.is_over(event)):
                reason = "cancelled" if is_interrupted or early_stopping is None else early_stopping.reason
                break
            if number + 1 < self.rounds:
                fallback = next(iter(node_states.values()))  # replaces the optimizer state of a node whose job failed
                optimizer_states = [node_states.get(node_index, fallback)[1] for node_index in range(self._nodes)]
                parameters = [weights[name] for name in document.names("trained")]
                buffers = [weights[name] for name in document.names("written")]
                requests = self._round_requests(
                    number + 1, [join_arrays([*parameters, *state, *buffers]) for state in optimizer_states]
                )
        # Read jobs with locked funds again, because refunds may have arrived since.
        jobs = [client.result(job.job) if job.money.locked_micro_cyx else job for job in jobs]
        money = sum((job.money for job in jobs), Money())
        last = jobs[-1]
        status = "cancelled" if reason else "settled"
        combined_result = Result(
            last.job, status, reason, money.cost_micro_cyx, write_tensors(weights), (), last.receipt
        )
        return replace(combined_result, money=money), jobs

    def _encode_shard(self, node_index: int, epochs: range) -> bytes | memoryview:
        """Encode one node's data shard: every n-th example, or the batches of every n-th step of the batch plan."""
        train = self._prepared.train
        plan = self._prepared.plan
        nodes = self._nodes
        per_step = self._prepared.order.accumulation
        steps = np.arange(self._batches // per_step * nodes * per_step).reshape(-1, per_step)
        batches = steps[node_index::nodes].reshape(-1)
        if self._prepared.tokens is not None:
            return write_token_blob(self._prepared.tokens.train.share(epochs, batches))
        if plan is None:
            return blob(train.take(slice(node_index, train.rows // nodes * nodes, nodes)))
        return training_blob(*plan.share(train, epochs, batches))

    def _round_requests(self, number: int, states: Sequence[bytes | memoryview]) -> list[JobRequest]:
        """Return one request per node for round `number`.

        Each node covers this round's part of the overall learning rate schedule, in proportionally fewer steps.
        """
        full_order = self._prepared.order
        terms = self._job_terms
        prepared = self._prepared
        epochs = full_order.epochs // self.rounds
        per_epoch = self._batches // full_order.accumulation
        steps = _steps_of_round(full_order, self._full_steps_per_epoch, per_epoch, number * epochs, epochs)
        if not self._shards or prepared.plan is not None or prepared.tokens is not None:
            shares = (
                self._encode_shard(node_index, range(number * epochs, (number + 1) * epochs))
                for node_index in range(self._nodes)
            )
            self._shards = [(cid_of(share), share) for share in shares]
        table = None if self._table is None else self._table.at_steps(steps).encode()
        round_order = structs.replace(
            full_order,
            optimizer_steps=number * epochs * per_epoch or UNSET,
            also_deliver=OPTIMIZER_STATE if number + 1 < self.rounds else UNSET,
            validation=None,
            epochs=epochs,
            steps=len(steps),
            schedule="constant",
            warmup=0,
            optimizer_table=UNSET if table is None else cid_of(table),
        )
        common = {cid: prepared.blobs[cid] for cid in (full_order.program, full_order.fixed) if cid is not None}
        common |= {} if table is None else {cid_of(table): table}
        return [
            request_of(
                structs.replace(
                    round_order,
                    train=cid,
                    first_state=state_cid,
                    seed=(full_order.seed + number * self._nodes + node_index) % 2**53,
                    secret=os.urandom(32),
                ),
                {**common, state_cid: state, cid: share},
                terms,
            )
            for node_index, ((cid, share), state) in enumerate(zip(self._shards, states, strict=True))
            for state_cid in [cid_of(state)]
        ]


def _schedule_of(prepared: PreparedJob, tensors: int) -> OptimizerTable | None:
    """Return the optimizer settings of every step, or None if they are constant and the order states them."""
    order = prepared.order
    if isinstance(order.optimizer_table, str):
        return read_table(prepared.blobs[order.optimizer_table], order.optimizer, tensors=tensors, steps=order.steps)
    return table_of(order, tensors) if order.warmup or order.schedule != "constant" else None


def _steps_of_round(
    full_order: TrainOrder, whole_per_epoch: int, per_epoch: int, first_epoch: int, epochs: int
) -> NDArray[np.int64]:
    """Map each step of a node to the step at which a single-node run would have seen the same amount of data."""
    steps = np.arange(first_epoch * per_epoch, (first_epoch + epochs) * per_epoch) * whole_per_epoch // per_epoch
    return steps[steps < full_order.steps]


class _RoundEvents:
    """Translates the events of a round's first node into events of the whole run."""

    def __init__(self, tracker: ProgressTracker, number: int, rounds: int, steps_before: int, steps: int) -> None:
        self._tracker = tracker
        self._round_index = number
        self._rounds = rounds
        self._steps_before = steps_before
        self._ms_before = end_metrics(tracker.rows).get("total_time_ms", 0)
        self._last = Measured((number + 1) / rounds, steps_before + steps, number, {}, {}, 0.0, 0.0)

    def on_event(self, event: JobUpdate) -> None:
        """Forward an event to the tracker. The end of this job is withheld, because the run continues."""
        if isinstance(event, Measured):
            metrics = {name: value for name, value in event.metrics.items() if not name.startswith(("final_", "best_"))}
            if "total_time_ms" in metrics:
                metrics["total_time_ms"] += self._ms_before
            self._last = replace(
                event,
                share=(self._round_index + event.share) / self._rounds,
                step=self._steps_before + event.step,
                epoch=self._round_index,
                metrics=metrics,
            )
            self._tracker.on_event(self._last)
        elif event.name not in ("completed", "cancelled"):
            self._tracker.on_event(event)

    def end(self, validation: Mapping[str, float]) -> Measured:
        """Report the validation metrics of the round's combined weights, and return that event."""
        metrics = {VALIDATION_PREFIX + name: value for name, value in validation.items()}
        event = replace(self._last, validation=validation, metrics={**self._last.metrics, **metrics})
        self._tracker.on_event(event)
        return event


def _run_concurrently(
    client: Client, requests: Sequence[JobRequest], on_event: Callable[[JobUpdate], None]
) -> tuple[list[Result], bool]:
    """Run jobs concurrently, and return their results and whether Ctrl-C ended them early.

    Any other exception, or Ctrl-C without a partial result, cancels all jobs and is re-raised once they have ended.
    """
    jobs = list[str]()
    try:
        for request in requests:
            jobs.append(client.submit(request, wait=False))
        for event in client.watch(jobs[0]):
            on_event(event)
        return [client.result(job) for job in jobs], False
    except BaseException as error:
        for job in jobs:
            client.cancel(job)
        results = [client.result(job) for job in jobs]
        if not isinstance(error, KeyboardInterrupt) or not any(result.is_there for result in results):
            raise
        return results, True
