"""What came of a training: weights, metrics, and a receipt that anybody can verify."""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from os import PathLike
from pathlib import Path
from typing import Any, TypeVar, Unpack, overload

from torch import Tensor, nn

from ...executor.data.columns import Columns
from ...executor.data.tensors import read_tensors
from ...executor.steps.frozen import shared_tensor
from ...frontend.capture.placeholders import has_numbers
from ...frontend.datasets.encoding import encoding_of
from ...frontend.jobs.data import load_like, load_named
from ...frontend.jobs.hub_weights import pin_base_revision
from ...frontend.jobs.module import set_unsaved, unsaved_tensors, using_weights
from ...frontend.jobs.predictions import model_inputs
from ..requester.result import Result
from .chart import DERIVED, draw
from .following import end_metrics
from .predict import Buying, Predictions, buy, check_prediction, outputs, wanted

Module = TypeVar("Module", bound=nn.Module)


class Run:
    """The result of a finished training job: weights, metrics, cost and receipt."""

    def __init__(
        self,
        module: nn.Module,
        result: Result,
        metrics: Sequence[Mapping[str, float]],
        learnt: Columns | None = None,
        jobs: Sequence[Result] = (),
        parameters: Mapping[str, nn.Parameter] | None = None,
    ) -> None:
        """Created by `train`. `module` is the submitted module, which supplies the tensors that were not trained,
        and `learnt` is its training set. `jobs` lists all jobs of a multi-node run. `parameters` has those of module
        and loss, by their names in the result."""
        self.job = result.job
        """Its id, for `cyxnode job` and `Client`."""
        self.status, self.reason = result.status, result.reason
        """'settled'; or 'cancelled', with what was done until then."""
        self.receipt = result.receipt
        """None when some of its evidence could not be had."""
        self.jobs = tuple(one.job for one in jobs or (result,))
        """The same as `job`, or the jobs of all nodes in all rounds: each has its receipt among `receipts`."""
        self.receipts = tuple(one.receipt for one in jobs or (result,))
        self.cost_micro_cyx = result.cost_micro_cyx
        self.money = result.money
        """What the cost consists of over all `jobs`, and what is still locked."""
        self.metrics = list(metrics)
        """A row for each evaluation, and for some steps between: step, epoch, learning_rate, batch_time_ms,
        total_time_ms, and the metrics of a batch; loss and accuracy also as batch_loss and batch_accuracy. The former
        also have epoch_loss, epoch_accuracy, and the metrics of held-out data, which begin with `validation_`."""
        self.final_metrics = end_metrics(self.metrics, result.best_step)
        """total_time_ms, final_loss, final_accuracy, best_epoch and best_step, as far as they exist."""
        self.training_loss = dict(result.training_loss)
        """The first step's loss as `before`, and the mean of the last `after_steps` steps as `after`."""
        self.checkpoints = dict(result.checkpoints)
        """With `save_steps`: the weights file of each saved step."""
        self.classes = learnt.classes.get("y", ()) if learnt is not None else ()
        """Names of the classes, by their numbers, where the targets were texts or folders."""
        self.adapter = Path(result.files["adapter"]) if "adapter" in result.files else None
        """Of `finetune`: the folder that PEFT loads."""
        self._encoding = None if learnt is None else encoding_of(learnt)
        assert result.weights is not None
        self.weights = result.weights
        """The tensors that nodes have changed, as a safetensors file."""
        self._module = module
        self._sent = module.state_dict(keep_vars=True)
        self._trained = read_tensors(result.weights)
        sent = set(map(id, self._sent.values()))
        self._of_loss = {
            name: one for name, one in (parameters or {}).items() if name in self._trained and id(one) not in sent
        }

    def state_dict(self) -> dict[str, Tensor]:
        """Return the trained state dict for `module.load_state_dict`, without the weights that stayed on a hub."""
        return {name: value.detach().to("cpu", copy=True) for name, value in self._tensors().items()}

    def _tensors(self) -> dict[str, Tensor]:
        """No copies: what was trained is a read-only view of the result, all else is the module's own."""
        first_names: dict[int, str] = {}
        found = {}
        for name, sent in self._sent.items():
            first = first_names.setdefault(id(sent), name)  # tied weights are one tensor with several names
            array = self._trained.get(first)
            if has_numbers(sent):
                found[name] = sent.detach() if array is None else shared_tensor(array)
        return found

    def load_into(self, module: Module) -> Module:
        """Load the trained weights into `module` and return it. It may also be a loss module that was trained too."""
        names = {id(one): name for name, one in self._of_loss.items()}
        of_loss = {key: names[id(one)] for key, one in module.named_parameters() if id(one) in names}
        if of_loss:
            module.load_state_dict({key: shared_tensor(self._trained[name]) for key, name in of_loss.items()}, False)
            return module
        # weights that stayed on a hub may be missing, but only from a module that has the same names
        module.load_state_dict(self._tensors(), strict=module.state_dict().keys() != self._sent.keys())
        unsaved = unsaved_tensors(self._module)
        set_unsaved(
            module, unsaved | {name: shared_tensor(self._trained[name]) for name in unsaved.keys() & self._trained}
        )
        pin_base_revision(module, self._module)
        return module

    @overload
    def predict(self, data: Any, *, size: int | None = None) -> Tensor: ...
    @overload
    def predict(
        self, data: Any, *, budget: str | float, size: int | None = None, **more: Unpack[Buying]
    ) -> Predictions: ...
    def predict(
        self, data: Any, *, budget: str | float | None = None, size: int | None = None, **more: Unpack[Buying]
    ) -> Tensor | Predictions:
        """Return the trained module's output for each example; see `cyxnode.predict`. For a table, only the columns
        used in training are read."""
        check_prediction(data, budget, more)
        with self.trained() as module:
            train = self._encoding
            columns = (
                load_named(data, size=size) if train is None else load_like(data, train, with_target=False, size=size)
            )
            examples = model_inputs(module, columns, train)
            if budget is None:
                return outputs(module, examples)
            request = wanted(module, examples, budget, more)
        return buy(request, examples.columns.rows, more)

    @contextmanager
    def trained(self) -> Iterator[nn.Module]:
        """A context manager that yields the submitted module with the trained weights temporarily loaded."""
        with using_weights(self._module, self._trained):
            yield self._module

    def plot(self) -> Any:
        """Plot the metrics by step. Returns a matplotlib figure, or an SVG without matplotlib; both have `savefig`."""
        return draw(self.metrics)

    def save(self, folder: str | PathLike[str]) -> Path:
        """Write `model.safetensors`, `metrics.json` and `receipt.json`, or one receipt for each job; returns the
        folder."""
        from safetensors.torch import save_file

        target = Path(folder)
        target.mkdir(parents=True, exist_ok=True)
        save_file(self.state_dict(), target / "model.safetensors")
        (target / "metrics.json").write_text(json.dumps(self.metrics, indent=1))
        for job, receipt in zip(self.jobs, self.receipts, strict=True):
            name = "receipt.json" if len(self.jobs) == 1 else f"receipt-{job}.json"
            if receipt is not None:
                (target / name).write_bytes(json.dumps(receipt, indent=1, ensure_ascii=False).encode())
        return target

    def __repr__(self) -> str:
        last = self.metrics[-1] if self.metrics else {}
        figures = ", ".join(f"{name} {value:.4g}" for name, value in last.items() if name not in DERIVED)
        return f"<Run {self.job} {self.status} for {self.money}: {figures}>"
