"""Turns a job's data into a training set, a validation set and a plan of batches.

Encodings are derived from the training data and reused for other data. Surprising changes to the data cause warnings,
and routine ones become `notes`. The user sees both before paying.
"""

from __future__ import annotations

import copy
import warnings
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from numbers import Real
from pathlib import Path
from typing import Any

import numpy as np
from torch import nn
from torch.utils.data import DataLoader, IterableDataset

from ...executor.data.columns import Columns, check_finite, check_validation_fraction
from ...executor.data.plan import BatchPlan, trimmed_plan
from ...executor.data.tensors import Array
from ...executor.data.token_stream import TokenBatches
from ...protocol.errors import LocalError
from ...protocol.limits.compute import ACCUMULATION_MAX, STEPS_MAX
from ...scheduler.buyer.terms import EPOCHS_MAX
from ..capture.untouched import preserve_state
from ..datasets.distinct_split import duplicate_groups, keep_apart, split_distinct, warn_of_shared_batches
from ..datasets.encoding import are_pixels, encoded_like, text_columns
from ..datasets.eval_cases import EvalCase
from ..datasets.notes import check_one_split, summarize_names, warn
from ..datasets.preprocessed import array_preprocessing, fit_table, is_scalar_table
from ..datasets.preprocessing import Preprocessing
from ..datasets.store import resolve_source
from ..datasets.table_columns import TableColumns, formats_for_later_files
from ..datasets.targets import select_columns
from ..readers.byte_windows import are_text_windows, split_text
from ..readers.data_file import split_options
from ..readers.detection import is_chats
from ..readers.epochs import EpochRecording, TrainingLength, record_loader
from ..readers.load import ReadOptions, is_indexed_dataset, load, pieces, transformed_splits
from ..readers.loaders import has_indices
from ..readers.opening import is_indirect
from ..readers.pictures import height_and_width
from ..readers.raw_tables import load_raw_table
from ..readers.reading import Adjust
from ..readers.redrawing import differs_when_read_again, random_state, record_dataset
from ..readers.sampling import is_plain, origins_of, split_loader, with_batch_size
from ..trainers.batches import STEP
from ..trainers.settings import TrainerData
from .auto_preprocess import for_model, unscaled_notes
from .columns import validation_column_notes, with_model_columns
from .definition import Job
from .gpus import check_gpus, sharing_note
from .preview import Preview
from .recipe import flag, whole
from .table_roles import naming_unused_columns, with_default_inputs

_VALIDATION_FIX = "give validation=0 or a separate validation set"


@dataclass(frozen=True, slots=True)
class TrainingData:
    """A job's data, ready to be packed."""

    train: Columns
    held_out: Columns | None
    plan: BatchPlan | None  # None: nodes shuffle `train` into batches of `batch_size`
    batch_size: int  # The batch size per GPU.
    notes: tuple[str, ...]
    preprocessing: Preprocessing | None = None


@dataclass(frozen=True, slots=True)
class TokenData:
    """The tokenized data of a fine-tuning job, with its batches already planned."""

    train: TokenBatches
    held_out: TokenBatches | None
    notes: tuple[str, ...]
    preview: Preview | None
    cases: tuple[EvalCase, ...] = ()  # held-out prompts with their answers
    trained_keys: bytes | None = None  # see `TrainedPrompts`
    classes: tuple[str, ...] = ()  # see `TrainedPrompts`

    def first_batches(self) -> TrainingData:
        """Return the first training and validation batch as columns, which show what inputs the model gets."""
        train = Columns(self.train.batch(0))
        validation_set = None if self.held_out is None else Columns(self.held_out.batch(0))
        return TrainingData(train, validation_set, None, train.rows, self.notes)


def load_named(source: Any, target: str | None = None, **options: Any) -> Columns:
    """Load a source with `load`, also accepting the name of a stored dataset."""
    return load(resolve_source(source), target=target, **options)


def load_like(
    source: Any, train: Columns, *, with_target: bool, keep: Sequence[str] | None = None, **options: Any
) -> Columns:
    """Load another source with the options used for `train`. The result still needs `encoded_like`."""
    column_names = [*train.inputs, *filter(None, [train.target if with_target else None])]
    column_names = column_names or (list(train) if with_target and not train.as_tuple else [])
    options["size"] = options.get("size") or train.size
    categorical = text_columns(train)
    formats = formats_for_later_files(train, set(column_names or train) - set(categorical))
    return load_named(
        source,
        keep=keep or column_names or None,
        categorical=categorical,
        target_column=train.target,
        number_formats=formats,
        skips_empty_rows=True,
        **options,
    )


def training_encoding(job: Job, adjust: Adjust | None = None) -> Columns | None:
    """Return enough of a job's training data to encode prediction inputs in the same way.

    Returns None if the data comes from a DataLoader or an iterator, or no longer exists.
    """
    if job.target is not None:
        columns = load_job_data(job, paired=False, adjust=adjust)
        names = _column_names("inputs", job.inputs)
        return with_pixels(select_columns(columns, job.target, names, categorical=columns.classes))
    source = resolve_source(job.data)
    is_gone = isinstance(source, str | Path) and not is_indirect(source) and not Path(split_options(source)[0]).exists()
    if isinstance(source, DataLoader | Iterator) or is_gone:
        return None
    names = _column_names("inputs", job.inputs)
    options: dict[str, Any] = {"size": job.size, "categorical": job.categorical, **text_options(job)}
    first = next(pieces(source, ReadOptions(names, skips_empty_rows=True, adjust=adjust, **options)), None)
    if isinstance(first, TableColumns) and first.classes:  # A folder's later files may add classes.
        first = load_job_data(job, paired=False, adjust=adjust)
    return first and with_pixels(first)


def load_job_data(job: Job, *, paired: bool = True, adjust: Adjust | None = None) -> Columns:
    """Read all of a job's data once. With `paired=False`, the columns are not yet combined into `x` and `y`."""
    names = _column_names("inputs", job.inputs)
    keep = None if names is None else [*names, *filter(None, [job.target])]
    categorical = _column_names("categorical", job.categorical) or ()
    options: dict[str, Any] = {"size": job.size, "categorical": categorical, "keep": keep, "target_column": job.target}
    read = load_raw_table if job.auto_preprocess else load
    columns = read(resolve_source(job.data), skips_empty_rows=True, adjust=adjust, **options, **text_options(job))
    if job.size is not None and columns.size != height_and_width(job.size):
        fix = "resize in your Dataset, or give a folder or a table of images; for a stored dataset, data add --size"
        raise LocalError("is given, but the data has no image files to resize", field="size", fix=fix)
    if unknown := [name for name in categorical if name not in columns.classes]:
        raise LocalError(f"{unknown[0]!r} is not a column of the data", field="categorical", fix="correct the name")
    return select_columns(columns, job.target, names, categorical) if paired else columns


def training_data(job: Job) -> TrainingData:
    """Read and split a job's data, and plan its batches. Raises LocalError if the data cannot be trained on."""
    preprocesses = flag("auto_preprocess", job.auto_preprocess)
    if flag("skip_invalid", job.skip_invalid) and not preprocesses:
        raise LocalError("needs auto_preprocess", field="skip_invalid", fix="set both, or neither")
    if job.target_markers is not None and not preprocesses:
        raise LocalError("needs auto_preprocess", field="target_markers", fix="set both, or neither")
    if job.target_markers not in (None, "class", "gap"):
        raise LocalError(f"{job.target_markers!r:.60} is not allowed", field="target_markers", fix="class or gap")
    if preprocesses and isinstance(job.data, TrainerData | DataLoader):
        fix = "give a table or a folder of images as data"
        raise LocalError("does not apply to a Trainer or a DataLoader", field="auto_preprocess", fix=fix)
    if isinstance(data := job.data, TrainerData):
        return _recorded_data(data)
    if job.gives_batch_size:
        whole("batch_size", job.batch_size, 1, 2**31)
    check_gpus(job)
    share = validation_fraction(job.validation)
    if (splits := transformed_splits(job.data)) is not None:
        data, validation_split = splits
        return training_data(
            replace(
                job,
                data=data,
                validation=validation_split if share and validation_split is not None else job.validation,
            )
        )
    job, column_notes = with_model_columns(job)
    if isinstance(job.data, DataLoader):
        recording, validation_set = _read_loader(job, share)
    else:
        recording, validation_set = _read_examples(job, share)
    preprocessing: Preprocessing | None
    if preprocesses and job.target is not None and recording.plan is None and is_scalar_table(recording.columns):
        with naming_unused_columns(recording.notes):
            prepared_table = _preprocessed_table(job, recording.columns, validation_set)
        train, validation_set, preprocessing, table_notes = prepared_table
    else:
        train, validation_set, table_notes = _selected_columns(job, recording.columns, validation_set)
        preprocessing = array_preprocessing(train) if preprocesses else None
    for part in filter(None, (train, validation_set)):
        check_finite(part)
    plan = recording.plan and recording.plan.following(recording.columns, train)
    if share is None and validation_set is not None:
        train, validation_set, overlap_notes = keep_apart(
            train, validation_set, job.target, has_fixed_batches=plan is not None
        )
        table_notes += overlap_notes
    batch_size = _batch_size_of(job, train.rows)
    notes = [*column_notes, *table_notes, *_encoding_notes(train), *recording.notes]
    if plan is None and (remainder := train.rows % (batch_size * training_length(job).accumulation)) not in (
        0,
        train.rows,
    ):
        notes.append(f"each epoch skips {remainder:,} of {train.rows:,} examples at random, so that every step is full")
    if flag("trim_padding", job.trim_padding):
        if plan is not None:
            message = "does not apply to batches from a DataLoader or a random Dataset"
            raise LocalError(message, field="trim_padding", fix="leave it out, and pad each batch in collate_fn")
        length = training_length(job)
        plan = trimmed_plan(train, batch_size, length.epochs_for(train.rows // batch_size), _seed_of(job))
    if (gpus := job.recipe.gpus) > 1:
        notes.append(sharing_note(gpus, batch_size if plan is None else max(shape[0][0] for shape in plan.shapes)))
    return TrainingData(train, validation_set, plan, batch_size // gpus, tuple(notes), preprocessing)


def _selected_columns(
    job: Job, columns: Columns, validation_set: Columns | None
) -> tuple[Columns, Columns | None, list[str]]:
    """Return the training and validation examples with their values unchanged, and notes."""
    names = _column_names("inputs", job.inputs)
    train = with_pixels(select_columns(columns, job.target, names, _column_names("categorical", job.categorical) or ()))
    notes = unscaled_notes(job, train)
    if validation_fraction(job.validation) is None:
        validation_set = load_like(job.validation, train, with_target=True, **text_options(job))
        check_one_split(validation_set.source, validation_set.held_out)
        notes += validation_column_notes(job, train)
    validation_set = None if validation_set is None else encoded_like(validation_set, train)
    return train, validation_set, notes


def _preprocessed_table(
    job: Job, columns: Columns, validation_set: Columns | None
) -> tuple[Columns, Columns | None, Preprocessing, list[str]]:
    """Return a table's preprocessed training and validation examples, the preprocessing, and notes."""
    assert job.target is not None
    if validation_fraction(job.validation) is None:
        options = {"keep": list(columns), "categorical": list(columns.classes), "target_column": job.target}
        formats = formats_for_later_files(columns, columns.keys() - columns.classes.keys())
        source = resolve_source(job.validation)
        validation_set = load_raw_table(source, number_formats=formats, skips_empty_rows=True, **options)
        check_one_split(validation_set.source, validation_set.held_out)
    parts = [columns] if validation_set is None else [columns, validation_set]
    categorical = _column_names("categorical", job.categorical) or ()
    inputs = _column_names("inputs", job.inputs)
    table = fit_table(parts, job.target, inputs, categorical, job.skip_invalid, job.target_markers)
    preprocessing, notes = for_model(table, job)
    examples = map(preprocessing.examples, table.parts)
    return next(examples), next(examples, None), preprocessing, notes


def _recorded_data(data: TrainerData) -> TrainingData:
    validation_set = None if data.validation is None else data.validation.columns
    for part in filter(None, (data.train.columns, validation_set)):
        check_finite(part)
    if validation_set is not None:
        warn_of_shared_batches(data.train.columns, validation_set, STEP)
    return TrainingData(data.train.columns, validation_set, data.train.plan, data.train.batch_size, data.notes)


def _batch_size_of(job: Job, rows: int) -> int:
    """Return the batch size across all GPUs for a training set of `rows` examples."""
    gpus = job.recipe.gpus
    if gpus > 1 and rows < gpus:
        raise LocalError(f"is {gpus}, and there are only {rows} training examples", field="gpus", fix="use fewer GPUs")
    return min(int(job.batch_size), rows - rows % gpus)


def with_pixels(train: Columns) -> Columns:
    """Return `train` with `pixels` set according to whether its uint8 inputs are images."""
    return replace(train, pixels=are_pixels(train["x"])) if "x" in train and train["x"].dtype == np.uint8 else train


def _read_loader(job: Job, share: float | None) -> tuple[EpochRecording, Columns | None]:
    """Record a DataLoader's batches, after splitting off the fraction `share` as a validation set."""
    loader = job.data
    validation_set = None
    notes = []
    if job.size is not None or job.categorical:
        fix = "leave it out, and change the examples in your Dataset"
        raise LocalError("does not apply to a DataLoader", field="size" if job.size else "categorical", fix=fix)
    listeners = [loader.dataset, loader.sampler, loader.batch_sampler, getattr(loader.batch_sampler, "sampler", None)]
    if job.gives_batch_size and job.batch_size != loader.batch_size:
        if loader.batch_sampler is None:
            message = "is given, and the DataLoader's dataset makes the batches itself"
            raise LocalError(message, field="batch_size", fix="leave it out")
        loader = with_batch_size(loader, job.batch_size)
        notes.append(f"batch_size={job.batch_size} replaces the DataLoader's own batches")
    if share:
        if not has_indices(loader) or not is_plain(loader.batch_sampler):
            maker = "a batch sampler" if has_indices(loader) else "a stream or its dataset"
            message = f"cannot be a fraction of a DataLoader whose batches come from {maker}, as that would change them"
            raise LocalError(message, field="validation", fix=_VALIDATION_FIX)
        loader, validation_source = split_loader(loader, share, partial(_loader_groups, job, share))
        validation_set = load(validation_source)
        notes.append(f"{validation_set.rows:,} examples are used for validation, and the sampler draws from the others")
    # The split may create a batch of one that the user's loop never sees, and many models fail on such a batch.
    rows_min = 2 if share or any(isinstance(part, nn.BatchNorm1d) for part in job.model.modules()) else 1
    distinct = {id(listener): listener for listener in listeners}.values()
    recording = record_loader(loader, training_length(job), distinct, rows_min * job.recipe.gpus)
    warn("data", recording.columns.notes)
    return replace(recording, notes=(*notes, *recording.notes)), validation_set


def _loader_groups(job: Job, share: float, loader: Any, origins: Array | None) -> Array | None:
    """Read a loader's examples once to find its duplicates, without changing what its random generators draw later."""
    loader = copy.copy(loader)
    loader.generator = None
    with preserve_state(job.model), warnings.catch_warnings(action="ignore"):
        columns = load(loader)
    if columns.rows != len(loader.batch_sampler.sampler):  # Its `collate_fn` drops or joins examples.
        return None
    return duplicate_groups(columns, share, job.target, _column_names("inputs", job.inputs), origins)[0]


def _read_examples(job: Job, share: float | None) -> tuple[EpochRecording, Columns | None]:
    """Read a source once and split it. A Dataset with random augmentation is read again for each later epoch."""
    length = training_length(job)
    notes = list[str]()
    is_indexed = is_indexed_dataset(job.data) and not is_chats(job.data, job.tokenizer)
    if is_indexed and hasattr(job.data, "set_epoch"):
        job.data.set_epoch(0)
    before = random_state()
    columns = load_job_data(job, paired=False)
    used_rng = random_state() != before
    if job.auto_preprocess and job.inputs is None and job.target and job.target in columns and is_scalar_table(columns):
        categorical = _column_names("categorical", job.categorical) or ()
        columns, notes = with_default_inputs(columns, job.target, categorical)
    if share and not columns.held_out and are_text_windows(columns):
        train, validation_set = split_text(columns, share)
    else:
        origins = origins_of(job.data) if is_indexed else None
        inputs = _column_names("inputs", job.inputs)
        train, validation_set, split_notes = split_distinct(columns, share or 0, job.target, inputs, origins)
        notes += split_notes
    if columns.held_out and not share:
        notes.append(f"the source's own validation set of {columns.held_out:,} examples is not used")
    batch_size = _batch_size_of(job, train.rows)
    if length.epochs_for(train.rows // batch_size) > 1:
        if is_indexed and (used_rng or hasattr(job.data, "set_epoch") or differs_when_read_again(job.data, columns)):
            rows = np.arange(train.rows) if train.places is None else train.places - 1
            recording = record_dataset(job.data, train, rows, length, batch_size, _seed_of(job))
            return replace(recording, notes=(*notes, *recording.notes)), validation_set
        if isinstance(job.data, IterableDataset):
            notes.append(
                f"the stream is read once; to draw anew in each epoch, wrap a DataLoader and {_VALIDATION_FIX}"
            )
    return EpochRecording(train, None, tuple(notes)), validation_set


def validation_fraction(validation: Any) -> float | None:
    """Return the validation fraction, or None if `validation` is a separate dataset."""
    if validation is None:
        return 0.0
    if isinstance(validation, bool) or not isinstance(validation, Real):
        return None
    check_validation_fraction(float(validation))
    return float(validation)


def training_length(job: Job) -> TrainingLength:
    """Return the job's validated epoch and step settings. Raises LocalError."""
    recipe = job.recipe
    return TrainingLength(
        whole("epochs", recipe.epochs, 1, EPOCHS_MAX),
        whole("accumulation", recipe.accumulation, 1, ACCUMULATION_MAX),
        None if recipe.max_steps is None else whole("max_steps", recipe.max_steps, 1, STEPS_MAX),
        None if job.drawn_epochs is None else whole("drawn_epochs", job.drawn_epochs, 1, EPOCHS_MAX),
    )


def _seed_of(job: Job) -> int:
    return whole("seed", job.recipe.seed, 0, 2**53)


def text_options(job: Job) -> Mapping[str, Any]:
    """Return the reader options for a job's conversations."""
    length = None if job.max_length is None else whole("max_length", job.max_length, 1, 2**20)
    return {"tokenizer": job.tokenizer, "length": length, "pad_to_length": False}


def _column_names(setting: str, names: Any) -> Sequence[str] | None:
    if names is None:
        return None
    name_list = [names] if isinstance(names, str) or not hasattr(names, "__iter__") else list(names)
    if not all(isinstance(name, str) for name in name_list):
        raise LocalError(f"{names!r:.60} is not allowed", field=setting, fix="a list of column names")
    return name_list


def _encoding_notes(train: Columns) -> list[str]:
    notes = []
    if text_inputs := [repr(name) for name, labels in train.inputs.items() if labels]:
        notes.append(
            f"the text values of {summarize_names(text_inputs)} reach the model as class indices, counted from 0"
        )
    for name, labels in train.classes.items():
        class_list = summarize_names([f"{label}={number}" for number, label in enumerate(labels)], 5)
        notes.append(f"classes of {(train.target or name) if name == 'y' else name!r}: {class_list}")
    if train.size is not None:
        notes.append(f"images are resized and center-cropped to {train.size[0]} x {train.size[1]} pixels")
    return notes
