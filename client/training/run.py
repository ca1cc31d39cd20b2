"""`Run`, the weights, metrics and receipts that `train` and `finetune` return."""

from __future__ import annotations

import json
import warnings
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from os import PathLike
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, TypeVar, Unpack, overload

from torch import Tensor, nn

from ...common.files import move_durably, read_or_map
from ...executor.data.columns import Columns
from ...executor.data.tensors import read_saved_tensors
from ...executor.steps.frozen import shared_tensor
from ...prepare.capture.placeholders import has_values
from ...prepare.capture.step import LOSS_PREFIXES
from ...prepare.datasets.encoding import encoding_of
from ...prepare.datasets.homes import DATASET_HOME, datasets_in
from ...prepare.datasets.input_record import INPUTS, input_record
from ...prepare.datasets.notes import summarize_names
from ...prepare.datasets.preprocessing import RECORD, Preprocessing
from ...prepare.jobs.data import load_like, load_named
from ...prepare.jobs.hub_weights import pin_base_revision
from ...prepare.jobs.module import set_unsaved, unsaved_tensors, using_weights
from ...prepare.jobs.predictions import load_raw, model_inputs, preprocessed_inputs
from ...prepare.jobs.row_ids import read_ids
from ...prepare.jobs.untrained import LAST_JOBS
from ...protocol.errors import LocalError
from ...protocol.loss_curve import metric_text
from ..record.reader import RecordedRun, with_dead_step_rule
from ..requester.client import home_of
from ..requester.delivery import deliver, has_content, keep_previous
from ..requester.result import Result
from .chart import DERIVED, draw
from .following import end_metrics
from .predict import Predictions, PredictOptions, capture_prediction, check_prediction, outputs, predict_on_network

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
        record: RecordedRun | None = None,
        loss_modules: Mapping[nn.Module, str] | None = None,
        shows_prices: bool = True,
        preprocessing: Preprocessing | None = None,
    ) -> None:
        """Wrap a job's result.

        Only `train` and `finetune` create a `Run`. `module` is the submitted module, which supplies the tensors that
        were not trained, and `learnt` is its training set. `jobs` lists all jobs of a multi-node run. `parameters`
        holds the parameters of the module and the loss, by their names in the result, and `loss_modules` holds the
        prefix of those names for each module of the loss.
        """
        self._shows_prices = shows_prices
        self._preprocessing = preprocessing
        self._dataset_home = DATASET_HOME.get()
        self.job = result.job
        """The job's id, which `cyxnode job` and `Client` accept."""
        self.record = record
        """The stored settings, events and curves of the run."""
        settings = None if record is None else record.settings()
        self.settings = {} if record is None or settings is None else with_dead_step_rule(settings.spec, record)
        """The settings that applied, with their defaults. `record.settings()` also has the hashes of the data."""
        self.curves = {} if record is None else record.curves()
        """The `steps` and `values` of each metric: the loss of every step, and validation metrics from step 0 on."""
        self.start_comparison = result.start_comparison
        """The loss at step 0 and that of the result, or None if they cannot be compared."""
        self.worse_than_start = result.worse_than_start
        """Whether training has raised the loss, or None if that is unknown."""
        self.outcome = result.outcome
        """How the run has ended. `outcome.is_success` is false if the weights are those of an unfinished run."""
        self.reason = result.reason
        """Why the job ended early. It is empty if the job completed."""
        self.verification = result.verification
        """What was verified."""
        self.receipt = result.receipt
        """The job's signed evidence, or None if part of it could not be fetched."""
        self.jobs = tuple(job.job for job in jobs or (result,))
        """The ids of all jobs: one per node and round in a multi-node run. `receipts` has the same order."""
        self.receipts = tuple(job.receipt for job in jobs or (result,))
        self.cost_micro_cyx = result.cost_micro_cyx
        """The total that was paid, or None if it is unknown."""
        self.money = result.money
        """The cost breakdown over all `jobs`, including funds that are still locked."""
        self.metrics = list(metrics)
        """One row per evaluation, and rows for some of the steps in between.

        A row has step, epoch, learning_rate, batch_time_ms, total_time_ms and the metrics of one batch; loss and
        accuracy are repeated as batch_loss and batch_accuracy. Evaluation rows add epoch_loss, epoch_accuracy and the
        validation metrics, whose names begin with `validation_`.
        """
        self.final_metrics = end_metrics(self.metrics, result.best_step)
        """total_time_ms, final_loss, final_accuracy, best_epoch (from 0) and best_step, where available."""
        self.training_loss = dict(result.training_loss)
        """The first step's loss as `before`, and the mean of the last `after_steps` steps as `after`."""
        self.checkpoints = dict(result.checkpoints)
        """The weights file of each saved step. It is empty without `save_steps`."""
        self.classes = learnt.classes.get("y", ()) if learnt is not None else ()
        """The class names in index order, if the targets were strings or folder names."""
        self.adapter = Path(result.files["adapter"]) if "adapter" in result.files else None
        """The adapter folder that PEFT loads, or None unless the run came from `finetune`."""
        self._encoding = None if learnt is None else encoding_of(learnt)
        assert result.weights is not None
        self.weights = result.weights
        """The tensors that nodes have changed, as a safetensors file."""
        self._module = module
        LAST_JOBS[module] = result.job
        self._submitted_state = module.state_dict(keep_vars=True)
        self._trained = read_saved_tensors(result.weights)[0]
        inputs = b"" if learnt is None or preprocessing is not None else input_record(learnt)
        self._metadata = {INPUTS: inputs.decode()} if inputs else None
        module_tensor_ids = set(map(id, self._submitted_state.values()))
        self._loss_modules = loss_modules or {}
        self._unloaded_names = {name for name in self._trained if name.startswith(LOSS_PREFIXES)}
        self._loss_parameters = {
            name: parameter
            for name, parameter in (parameters or {}).items()
            if name in self._trained and id(parameter) not in module_tensor_ids
        }

    def state_dict(self) -> dict[str, Tensor]:
        """Return the trained state dict for `module.load_state_dict`, without the weights that stayed on a hub."""
        return {name: value.detach().to("cpu", copy=True) for name, value in self._tensors().items()}

    def _tensors(self) -> dict[str, Tensor]:
        """Return the state dict without copying: read-only views of the trained tensors, and the module's others."""
        first_names: dict[int, str] = {}
        tensors = {}
        for name, tensor in self._submitted_state.items():
            canonical_name = first_names.setdefault(id(tensor), name)  # tied weights are one tensor with several names
            array = self._trained.get(canonical_name)
            if has_values(tensor):
                tensors[name] = tensor.detach() if array is None else shared_tensor(array)
        return tensors

    def load_into(self, module: Module) -> Module:
        """Load the trained weights and buffers into `module` and return it. It may also be a module of the loss.

        Load those first: loading the model warns of the result's tensors that have not been loaded anywhere.
        """
        if self._load_loss_module(module):
            return module
        # weights that stayed on a hub may be missing, but only from a module that has the same names
        module.load_state_dict(self._tensors(), strict=module.state_dict().keys() != self._submitted_state.keys())
        unsaved = unsaved_tensors(self._module)
        set_unsaved(
            module, unsaved | {name: shared_tensor(self._trained[name]) for name in unsaved.keys() & self._trained}
        )
        pin_base_revision(module, self._module)
        loaded_names = {
            name
            for name, value in unsaved_tensors(module).items()
            if name in unsaved and value.shape == unsaved[name].shape
        }
        if missing := sorted(self._unloaded_names | (unsaved.keys() & self._trained) - loaded_names):
            text = (
                f"the result also has {summarize_names(missing)}, which this module lacks; if the loss uses other "
                "modules, call load_into on them first"
            )
            warnings.warn(text, stacklevel=2)
        return module

    def _load_loss_module(self, module: nn.Module) -> bool:
        """Load the tensors of a module that the loss uses, and return whether it is such a module."""
        parameter_names = {id(parameter): name for name, parameter in self._loss_parameters.items()}
        names = {}
        for key, tensor in module.named_parameters():
            if id(tensor) in parameter_names:
                names[key] = parameter_names[id(tensor)]
        for path, part in module.named_modules():
            if (prefix := self._loss_modules.get(part)) is not None:
                for attribute in (*part._buffers, *vars(part)):
                    if prefix + attribute in self._trained:
                        names[f"{path}.{attribute}".removeprefix(".")] = prefix + attribute
        if not names:  # An unchanged copy of the model, such as a teacher, may still get the model's weights.
            return module in self._loss_modules and module.state_dict().keys() != self._submitted_state.keys()
        tensors = {key: shared_tensor(self._trained[name]) for key, name in names.items()}
        module.load_state_dict(tensors, strict=False)
        set_unsaved(module, tensors)
        self._unloaded_names -= set(names.values())
        return True

    @overload
    def predict(self, data: Any, *, size: int | None = None) -> Tensor: ...
    @overload
    def predict(
        self, data: Any, *, budget: str | float, size: int | None = None, **more: Unpack[PredictOptions]
    ) -> Predictions: ...
    def predict(
        self, data: Any, *, budget: str | float | None = None, size: int | None = None, **more: Unpack[PredictOptions]
    ) -> Tensor | Predictions:
        """Return the trained module's output for each example; see `cyxnode.predict`. For a table, only the columns
        used in training are read."""
        home = home_of(more.get("client")) or self._dataset_home
        with datasets_in(home):
            check_prediction(data, budget, more)
        with datasets_in(home), self.trained() as module:
            train = self._encoding
            if self._preprocessing is not None:
                examples = preprocessed_inputs(module, load_raw(data, self._preprocessing), self._preprocessing)
            elif train is None:
                examples = model_inputs(module, load_named(data, size=size))
            else:
                examples = model_inputs(module, load_like(data, train, with_target=False, size=size), train)
            if budget is None:
                return outputs(module, examples)
            request = capture_prediction(module, examples, budget, more)
        return predict_on_network(request, examples.columns.rows, more)

    def row_ids(self, data: Any) -> list[str]:
        """Return the id of each row that `predict` has an output for, as the table writes it."""
        if self._preprocessing is not None:
            inputs = [column.name for column in self._preprocessing.columns]
            target: str | None = self._preprocessing.target.name
        else:
            inputs = list(self._encoding.inputs) if self._encoding else []
            target = self._encoding.target if self._encoding else None
        with datasets_in(self._dataset_home):
            ids = read_ids(data, inputs, target, skips_empty_rows=self._preprocessing is None)
        if ids is None:
            fix = "give a file or a DataFrame with a column in which the rows differ"
            raise LocalError("has no column of ids", field="data", fix=fix)
        return ids.cells

    @contextmanager
    def trained(self) -> Iterator[nn.Module]:
        """Load the trained weights into the submitted module for the duration of a `with` block, and yield it."""
        with using_weights(self._module, self._trained):
            yield self._module

    def plot(self) -> Any:
        """Plot the metrics by step. Returns a matplotlib figure, or an SVG without matplotlib; both have `savefig`."""
        return draw(self.metrics)

    def save(self, folder: str | PathLike[str]) -> Path:
        """Write `model.safetensors`, `metrics.json` and `receipt.json`, or one receipt for each job; returns the
        folder. Tensors of the loss that training has changed go into `loss.safetensors`. A file with other content
        is kept, with `.previous` added to its name."""
        target = Path(folder)
        target.mkdir(parents=True, exist_ok=True)
        record = {} if self._preprocessing is None else {RECORD: shared_tensor(self._preprocessing.record())}
        _save_tensors(self.state_dict() | record, target / "model.safetensors", self._metadata)
        if loss_names := [name for name in self._trained if name.startswith(LOSS_PREFIXES)]:
            loss_tensors = {name: shared_tensor(self._trained[name]).clone() for name in loss_names}
            _save_tensors(loss_tensors, target / "loss.safetensors")
        deliver(target / "metrics.json", json.dumps(self.metrics, indent=1).encode())
        for job, receipt in zip(self.jobs, self.receipts, strict=True):
            name = "receipt.json" if len(self.jobs) == 1 else f"receipt-{job}.json"
            if receipt is not None:
                deliver(target / name, json.dumps(receipt, indent=1, ensure_ascii=False).encode())
        return target

    def __repr__(self) -> str:
        last = self.metrics[-1] if self.metrics else {}
        metrics_text = ", ".join(f"{name} {metric_text(value)}" for name, value in last.items() if name not in DERIVED)
        suffix = f" for {self.money}" if self._shows_prices else f", {self.verification.verdict}"
        return f"<Run {self.job} {self.outcome}{suffix}: {metrics_text}>"


def _save_tensors(tensors: dict[str, Any], path: Path, metadata: dict[str, str] | None = None) -> None:
    """Write a safetensors file durably, without a second copy of the tensors in memory."""
    from safetensors.torch import save_file

    with TemporaryDirectory(prefix=".saving-", dir=path.parent) as staging:
        save_file(tensors, Path(staging, path.name), metadata)
        if not has_content(path, read_or_map(Path(staging, path.name))):
            keep_previous(path)
        move_durably(Path(staging, path.name), path)
