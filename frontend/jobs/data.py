"""From a job's data to its training set, its validation set and the batches that nodes train on.

Whatever has to be decided is decided from the training data and reused. Changes that the user may not expect are
warnings; routine ones are `notes`. Both come before any money moves.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from numbers import Real
from pathlib import Path
from typing import Any

import numpy as np
from torch import nn
from torch.utils.data import DataLoader, IterableDataset

from ...common.files import default_home
from ...executor.data.columns import Columns, check_finite, check_share, split, split_rows
from ...executor.data.plan import BatchPlan, trimmed_plan
from ...executor.data.token_stream import TokenBatches
from ...protocol.errors import LocalError
from ...protocol.limits.compute import ACCUMULATION_MAX, STEPS_MAX
from ...scheduler.buyer.terms import EPOCHS_MAX
from ..datasets.encoding import are_pixels, encoded_like, text_columns
from ..datasets.notes import some_of, warn
from ..datasets.store import source_of
from ..datasets.targets import chosen
from ..ipfs.uri import is_ipfs
from ..readers.epochs import Recorded, TrainingLength, record_loader
from ..readers.load import Reading, is_indexed_dataset, load, pieces, transformed_splits
from ..readers.loaders import has_indices
from ..readers.pictures import height_and_width
from ..readers.redrawing import differs_when_read_again, random_state, record_dataset
from ..readers.sampling import is_plain, origins_of, split_loader, with_batch_size
from .definition import Job
from .gpus import check_gpus, sharing_note, split_plan
from .preview import Preview
from .recipe import flag, whole

_OWN_VALIDATION = "give validation=0 or a separate validation set"


@dataclass(frozen=True, slots=True)
class TrainingData:
    """A job's data, ready to be packed."""

    train: Columns
    held_out: Columns | None
    plan: BatchPlan | None  # None: nodes shuffle `train` into batches of `batch_size`
    batch_size: int  # on one GPU
    notes: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class TokenData:
    """The data of a fine-tuning, which has planned its own batches."""

    train: TokenBatches
    held_out: TokenBatches | None
    notes: tuple[str, ...]
    preview: Preview | None

    def first_batches(self) -> TrainingData:
        """Return the first training and validation batch as columns, which show what inputs the model gets."""
        train = Columns(self.train.batch(0))
        held_out = None if self.held_out is None else Columns(self.held_out.batch(0))
        return TrainingData(train, held_out, None, train.rows, self.notes)


def load_named(source: Any, target: str | None = None, **choices: Any) -> Columns:
    """A source, or what is kept under that name; see `load`."""
    return load(source_of(default_home(), source), target=target, **choices)


def load_like(source: Any, train: Columns, *, with_target: bool, **choices: Any) -> Columns:
    """A further source, read with the options that `train` was read with. It is not yet encoded like it."""
    wanted = [*train.inputs, *filter(None, [train.target if with_target else None])]
    wanted = wanted or (list(train) if with_target and not train.as_tuple else [])
    choices["size"] = choices.get("size") or train.size
    return load_named(source, keep=wanted or None, categorical=text_columns(train), learnt=train.target, **choices)


def training_encoding(job: Job) -> Columns | None:
    """What a prediction needs to know of a job's data. None if that is the user's own code, or no longer at hand."""
    if job.target is not None:
        return with_pixels(load_job_data(job))
    source = source_of(default_home(), job.data)
    is_gone = isinstance(source, str | Path) and not is_ipfs(source) and not Path(source).exists()
    if isinstance(source, DataLoader | Iterator) or is_gone:
        return None
    first = next(
        pieces(
            source,
            Reading(_names("inputs", job.inputs), size=job.size, categorical=job.categorical, **text_options(job)),
        ),
        None,
    )
    return first and with_pixels(first)


def load_job_data(job: Job, *, paired: bool = True) -> Columns:
    """One pass over all of a job's data. Unless `paired`, its columns are not made into x and y yet."""
    names = _names("inputs", job.inputs)
    keep = None if names is None else [*names, *filter(None, [job.target])]
    categorical = _names("categorical", job.categorical) or ()
    options: dict[str, Any] = {"size": job.size, "categorical": categorical, "keep": keep, "learnt": job.target}
    columns = load_named(job.data, **options, **text_options(job))
    if job.size is not None and columns.size != height_and_width(job.size):
        fix = "resize in your Dataset, or give a folder or a table of images; for a stored dataset, data add --size"
        raise LocalError("is given, but the data has no image files to resize", field="size", fix=fix)
    if unknown := [name for name in categorical if name not in columns.classes]:
        raise LocalError(f"{unknown[0]!r} is not a column of the data", field="categorical", fix="correct the name")
    return chosen(columns, job.target, names, categorical) if paired else columns


def training_data(job: Job) -> TrainingData:
    """Read, split and draw. Raises LocalError for whatever could not be trained as it is."""
    if job.gives_batch_size:
        whole("batch_size", job.batch_size, 1, 2**31)
    check_gpus(job)
    share = share_of(job.validation)
    if (splits := transformed_splits(job.data)) is not None:
        data, held = splits
        return training_data(replace(job, data=data, validation=held if share and held is not None else job.validation))
    if isinstance(job.data, DataLoader) and (has_indices(job.data) or not share):
        recorded, held_out = _of_loader(job, share)
    else:
        if isinstance(job.data, DataLoader) and not job.gives_batch_size:
            job = replace(job, batch_size=job.data.batch_size or job.batch_size)
        recorded, held_out = _of_examples(job, share)
    names = _names("inputs", job.inputs)
    train = with_pixels(chosen(recorded.columns, job.target, names, _names("categorical", job.categorical) or ()))
    if share is None:
        held_out = load_like(job.validation, train, with_target=True, **text_options(job))
    held_out = None if held_out is None else encoded_like(held_out, train)
    for part in filter(None, (train, held_out)):
        check_finite(part)
    plan = recorded.plan and recorded.plan.following(recorded.columns, train)
    batch_size = _batch_size_of(job, train.rows)
    notes = [*_encoding_notes(train), *recorded.notes]
    if plan is None and (rest := train.rows % (batch_size * training_length(job).accumulation)) not in (0, train.rows):
        notes.append(f"each epoch drops {rest} random examples of {train.rows:,}, which do not fill the last step")
    if flag("trim_padding", job.trim_padding):
        if plan is not None:
            message = "does not apply to batches from a DataLoader or a random Dataset"
            raise LocalError(message, field="trim_padding", fix="leave it out, and pad each batch in collate_fn")
        length = training_length(job)
        plan = trimmed_plan(train, batch_size, length.epochs_for(train.rows // batch_size), _seed_of(job))
    if (gpus := job.recipe.gpus) > 1:
        plan = plan and split_plan(plan, gpus)
        notes.append(sharing_note(gpus, batch_size if plan is None else gpus * max(one[0][0] for one in plan.shapes)))
    return TrainingData(train, held_out, plan, batch_size // gpus, tuple(notes))


def _batch_size_of(job: Job, rows: int) -> int:
    """Of all GPUs together, for a training set of `rows` examples."""
    if rows < (gpus := job.recipe.gpus) > 1:
        raise LocalError(f"is {gpus}, and there are only {rows} training examples", field="gpus", fix="take fewer")
    return min(int(job.batch_size), rows - rows % gpus)


def with_pixels(train: Columns) -> Columns:
    """With the decision whether its inputs, if they are bytes, are pictures."""
    return replace(train, pixels=are_pixels(train["x"])) if "x" in train and train["x"].dtype == np.uint8 else train


def _of_loader(job: Job, share: float | None) -> tuple[Recorded, Columns | None]:
    loader = job.data
    held_out = None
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
        if not is_plain(loader.batch_sampler):
            regrouped = "the batch sampler's batches are regrouped without the validation set"
            warn("data", [f"{regrouped}; to keep them, {_OWN_VALIDATION}"])
        loader, held = split_loader(loader, share)
        held_out = load(held)
        notes.append(f"{held_out.rows:,} examples are used for validation, and the sampler draws from the others")
    # the split may leave a batch of one where the user's loop has none, and many models cannot take that
    rows_min = 2 if share or any(isinstance(part, nn.BatchNorm1d) for part in job.model.modules()) else 1
    distinct = {id(one): one for one in listeners}.values()
    recorded = record_loader(loader, training_length(job), distinct, rows_min * job.recipe.gpus)
    warn("data", recorded.columns.notes)
    return replace(recorded, notes=(*notes, *recorded.notes)), held_out


def _of_examples(job: Job, share: float | None) -> tuple[Recorded, Columns | None]:
    """A source that is read once and split. A Dataset that draws anew is then read again for each further epoch."""
    length = training_length(job)
    notes = list[str]()
    if isinstance(job.data, DataLoader):
        if length.max_steps is not None:
            message = "cannot be a fraction of a stream that may never end"
            raise LocalError(message, field="validation", fix=_OWN_VALIDATION)
        once = "a DataLoader over a stream is read once, split at random and shuffled into new batches"
        warn("data", [f"{once}; to train on its own batches in each epoch, {_OWN_VALIDATION}"])
    if (indexed := is_indexed_dataset(job.data)) and hasattr(job.data, "set_epoch"):
        job.data.set_epoch(0)
    before = random_state()
    columns = load_job_data(job, paired=False)
    drew = random_state() != before
    origins = origins_of(job.data) if indexed else None
    held_out: Columns | None
    if share and origins is not None:
        trained, held = split_rows(columns.rows, share, groups=origins)
        train = columns.take(trained)
        held_out = columns.take(held)
    else:
        train, held_out = split(columns, share or 0)
    if columns.held_out and not share:
        notes.append(f"the source's own validation set of {columns.held_out:,} examples is not used")
    if held_out is not None and columns.source.lower().endswith(".txt"):
        notes.append(
            "validation windows of a text overlap the training windows; for an unbiased loss, give a separate file"
        )
    batch_size = _batch_size_of(job, train.rows)
    if length.epochs_for(train.rows // batch_size) > 1:
        if indexed and (drew or hasattr(job.data, "set_epoch") or differs_when_read_again(job.data, columns)):
            rows = np.arange(train.rows) if train.places is None else train.places - 1
            recorded = record_dataset(job.data, train, rows, length, batch_size, _seed_of(job))
            warn("data", recorded.columns.notes)
            return replace(recorded, notes=(*notes, *recorded.notes)), held_out
        if isinstance(job.data, IterableDataset):
            notes.append(
                f"the stream is read once; to draw anew in each epoch, wrap a DataLoader and {_OWN_VALIDATION}"
            )
    return Recorded(train, None, tuple(notes)), held_out


def share_of(validation: Any) -> float | None:
    """The share that is held out; None if validation data is given."""
    if validation is None:
        return 0.0
    if isinstance(validation, bool) or not isinstance(validation, Real):
        return None
    check_share(float(validation))
    return float(validation)


def training_length(job: Job) -> TrainingLength:
    """How long it trains. Raises LocalError."""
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
    """How a job reads conversations."""
    length = None if job.max_length is None else whole("max_length", job.max_length, 1, 2**20)
    return {"tokenizer": job.tokenizer, "length": length, "pad_to_length": False}


def _names(setting: str, names: Any) -> Sequence[str] | None:
    if names is None:
        return None
    listed = [names] if isinstance(names, str) or not hasattr(names, "__iter__") else list(names)
    if not all(isinstance(name, str) for name in listed):
        raise LocalError(f"{names!r:.60} is not allowed", field=setting, fix="a list of column names")
    return listed


def _encoding_notes(train: Columns) -> list[str]:
    notes = []
    if coded := [repr(name) for name, labels in train.inputs.items() if labels]:
        notes.append(f"the text values of {some_of(coded)} reach the model as class indices, counted from 0")
    for name, labels in train.classes.items():
        numbered = some_of([f"{label}={number}" for number, label in enumerate(labels)], 5)
        notes.append(f"classes of {(train.target or name) if name == 'y' else name!r}: {numbered}")
    if train.size is not None:
        notes.append(f"images are resized and center-cropped to {train.size[0]} x {train.size[1]} pixels")
    return notes
