"""Several nodes train one module by DiLoCo. Each trains on its share of the examples and keeps its own optimizer state;
after each round the buyer combines their weights with an outer step (`outer_step.py`).

Each share of a round is an ordinary job, sold, verified and paid by itself, so nobody has to trust a sum that peers
have made. The optimizer state travels in the job's result, where jurors check it.
"""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import partial

import numpy as np
from msgspec import UNSET, structs
from numpy.typing import NDArray

from ...executor.data.columns import blob
from ...executor.data.plan import training_blob
from ...executor.data.scratch import join_arrays
from ...executor.data.shuffle import permutation
from ...executor.data.tensors import write_tensors
from ...executor.data.token_blob import write_token_blob
from ...executor.program.check import read_program
from ...executor.steps.delivery import OPTIMIZER_STATE, first_weights, split_result
from ...executor.steps.optimizer import table_of
from ...executor.steps.optimizer_table import OptimizerTable, read_table
from ...executor.steps.order import check_order, steps_of
from ...prepare.capture.placeholders import stays_shapes_only
from ...prepare.jobs.job import PreparedJob
from ...prepare.jobs.order import request_of
from ...protocol.envelope.cid import cid_of
from ...protocol.errors import LocalError
from ...protocol.order import TrainOrder
from ...protocol.units import MicroCyx
from ...scheduler.buyer.request import JobRequest
from ...scheduler.buyer.terms import JobTerms
from ..requester.attaching import as_delivered, with_preprocessing
from ..requester.result import Result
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

    def combine(self, round_index: int, results: Sequence[Result], is_last: bool) -> Mapping[str, float]:
        """Take the outer step with a round's results, and return the validation metrics of the new weights."""
        document = self._program.document
        if not round_index:
            initial_weights = first_weights(document, self._prepared.blobs[self._prepared.order.first_state])
            self._outer = OuterOptimizer(initial_weights, sample_loss(self._prepared, self._program.training))
        self._node_states = [
            split_result(document, as_delivered(result.weights)) for result in results if result.weights
        ]
        node_weights = [weights for weights, _ in self._node_states]
        self._weights = node_weights[0] if self._nodes == 1 else self._outer.step(node_weights, last=is_last)
        return validation_means(self._prepared, self._weights)

    def initial_metrics(self) -> Mapping[str, float]:
        """Return the validation metrics of the untrained weights."""
        first_state = self._prepared.blobs[self._prepared.order.first_state]
        return validation_means(self._prepared, first_weights(self._program.document, first_state))

    def next_round(self, round_index: int) -> list[JobRequest]:
        """Return requests that continue from the combined weights, each with its node's own optimizer state."""
        document = self._program.document
        parameters = [self._weights[name] for name in document.names("trained")]
        buffers = [self._weights[name] for name in document.names("written")]
        states = [join_arrays([*parameters, *state, *buffers]) for _, state in self._node_states]
        return self._round_requests(round_index, states)

    def weights(self) -> bytes:
        """Return the latest combined weights as a safetensors file."""
        return bytes(with_preprocessing(write_tensors(self._weights), self._prepared.table_record))

    def _encode_shard(self, node_index: int, epochs: range) -> bytes | memoryview:
        """Encode one node's data shard: one of every n examples, or of every n steps of the batch plan."""
        train = self._prepared.train
        plan = self._prepared.plan
        nodes = self._nodes
        per_step = self._prepared.order.accumulation
        seed = self._prepared.order.seed
        steps = _dealt(self._batches // per_step, nodes, seed)[node_index]
        batches = (per_step * steps[:, None] + np.arange(per_step)).reshape(-1)
        if self._prepared.tokens is not None:
            return write_token_blob(self._prepared.tokens.train.share(epochs, batches))
        if plan is None:
            return blob(train.take(_dealt(train.rows // nodes, nodes, seed)[node_index]))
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
        requests = [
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
        return [replace(request, stops_on_dead_step=prepared.stops_on_dead_step) for request in requests]


def _dealt(count: int, nodes: int, seed: int) -> NDArray[np.int64]:
    """Return `count` indices for each node. Each run of `nodes` consecutive indices is dealt out in a random order.

    Sorted data is then shared evenly, and so is data whose classes alternate.
    """
    offsets = permutation(seed, 0, count * nodes).reshape(count, nodes).argsort(axis=1)
    return (offsets + nodes * np.arange(count)[:, None]).T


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
