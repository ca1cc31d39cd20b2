"""Declares the settings of jobs that train a whole model: a PyTorch module or a model graph."""

import json
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Annotated, Any, ClassVar

from msgspec import UNSET, UnsetType

from ...common.options import Heading
from ...scheduler.buyer.terms import EPOCHS_MAX
from .job import FRACTION, JobSpec
from .setting import Setting
from .value_types import AnyOf, Choice, Integer, Names, Pair, Switch, Text

_COLUMNS = Names("a list of column names")
_PIXELS = Integer(1, 2**16)


class _Graph(Text):
    """A model graph as an object or as JSON text. It is kept as text, because TOML has no null."""

    def __init__(self) -> None:
        super().__init__("a model graph; see docs/reference/graph.md")
        self.schema = {"anyOf": [{"type": "object"}, self.schema]}

    def canonical(self, value: Any) -> Any:
        if isinstance(value, dict):
            with suppress(TypeError, ValueError, RecursionError):
                return json.dumps(value, separators=(",", ":"))
        return super().canonical(value)


class ModuleSpec(JobSpec, frozen=True, kw_only=True):
    """The settings that PyTorch modules and model graphs have in common."""

    target: Annotated[
        str | UnsetType,
        Setting(Text("a column name"), "The label column of a table.", group=Heading.DATA, metavar="NAME"),
    ] = UNSET
    inputs: Annotated[
        tuple[str, ...] | UnsetType,
        Setting(_COLUMNS, "The feature columns.", group=Heading.DATA, default_text="all others", metavar="NAMES"),
    ] = UNSET
    categorical: Annotated[
        tuple[str, ...] | UnsetType,
        Setting(
            _COLUMNS, "Columns that hold classes, even if they look like numbers.", group=Heading.DATA, metavar="NAMES"
        ),
    ] = UNSET
    auto_preprocess: Annotated[
        bool | UnsetType,
        Setting(
            Switch(),
            "Scale a table's numbers, one-hot encode its categories and fill its gaps. The weights carry this, with "
            "the column and class names.",
            group=Heading.DATA,
            default=False,
        ),
    ] = UNSET
    skip_invalid: Annotated[
        bool | UnsetType,
        Setting(
            Switch(),
            "With auto_preprocess: leave out rows without a target, and list them.",
            group=Heading.DATA,
            default=False,
        ),
    ] = UNSET
    target_markers: Annotated[
        str | UnsetType,
        Setting(
            Choice("class", "gap"),
            "With auto_preprocess: what a marker such as NA or ? is among the target's classes.",
            group=Heading.DATA,
            default_text="a class if it is frequent",
        ),
    ] = UNSET
    size: Annotated[
        int | tuple[int, int] | UnsetType,
        Setting(
            AnyOf(_PIXELS, Pair(_PIXELS, _PIXELS, "height and width")),
            "Resize image files to this many pixels.",
            group=Heading.DATA,
            metavar="N|H,W",
        ),
    ] = UNSET
    loss: Annotated[
        str | UnsetType,
        Setting(
            Choice("cross_entropy", "mse", "mae"),
            "The loss function.",
            default_text="by the targets",
            aliases=("criterion", "loss_fn", "loss_function"),
            takes_objects=True,
        ),
    ] = UNSET


class TrainSpec(ModuleSpec, frozen=True, kw_only=True):
    """The settings for training a PyTorch module. With a job file, they override the file's own."""

    kind: ClassVar[str] = "train"
    python_names: ClassVar[tuple[str, ...]] = (*JobSpec.python_names, "model")
    hints: ClassVar[Mapping[str, str]] = {"model": 'write job = "FILE", or use cyxnode finetune for a language model'}

    job: Annotated[
        str | UnsetType,
        Setting(
            Text("the path of a job file", Path),
            "A Python file that defines the model and the data, or a JSON or TOML file with a model graph.",
            group=Heading.DATA,
            is_required=True,
            is_path=True,
        ),
    ] = UNSET
    script_args: Annotated[
        tuple[str, ...] | UnsetType,
        Setting(
            Names("a list of words"),
            "The Python file's own command line arguments, which may also follow `--`.",
            group=Heading.DATA,
            metavar="WORDS",
        ),
    ] = UNSET
    data: Annotated[
        str | UnsetType,
        Setting(
            Text("a file, a folder or a dataset's name"),
            "The training data, instead of the job file's.",
            group=Heading.DATA,
            aliases=("train_dataset",),
            is_path=True,
            takes_objects=True,
        ),
    ] = UNSET
    tokenizer: Annotated[
        str | UnsetType,
        Setting(
            Text("a tokenizer's folder"),
            "The tokenizer for conversations.",
            group=Heading.DATA,
            aliases=("processing_class",),
            metavar="DIR",
            is_path=True,
            takes_objects=True,
        ),
    ] = UNSET
    max_length: Annotated[
        int | UnsetType,
        Setting(
            Integer(1, 2**20),
            "Cut conversations to their whole answers within this many tokens.",
            group=Heading.DATA,
        ),
    ] = UNSET
    trim_padding: Annotated[
        bool | UnsetType,
        Setting(
            Switch(),
            "For causal language models: cut each batch after its last label.",
            group=Heading.DATA,
            default=False,
        ),
    ] = UNSET
    drawn_epochs: Annotated[
        int | UnsetType,
        Setting(
            Integer(1, EPOCHS_MAX),
            "Epochs to sample from a Dataset or DataLoader. Later epochs repeat them.",
            group=Heading.DATA,
        ),
    ] = UNSET

    def value(self, name: str) -> Any:
        """Return a setting's value or None. No default is assumed, since the job's file or objects may replace it."""
        value = getattr(self, name)
        return None if value is UNSET else value


class GraphSpec(ModuleSpec, frozen=True, kw_only=True):
    """The settings for training a model graph. Requests may be untrusted, so only `dataset_uri` names data."""

    kind: ClassVar[str] = "graph"
    unknown_message: ClassVar[str] = "is not a setting of a graph job"
    adjustments: ClassVar[Mapping[str, Mapping[str, Any]]] = {
        "validation": {"type": FRACTION, "help": "The fraction of the data to validate on.", "is_path": False},
        "max_cost": {"aliases": ("payment_amount",)},
    }

    model_definition: Annotated[
        str | UnsetType, Setting(_Graph(), "The model graph.", group=Heading.DATA, is_required=True)
    ] = UNSET
    dataset_uri: Annotated[
        str | UnsetType,
        Setting(
            Text("ipfs://CID, a file or a dataset's name"),
            "The training data.",
            group=Heading.DATA,
            aliases=("data",),
            is_required=True,
            is_path=True,
        ),
    ] = UNSET
