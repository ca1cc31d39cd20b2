"""Declares the settings of a fine-tuning job."""

import re
from collections.abc import Mapping
from pathlib import Path
from typing import Annotated, Any, ClassVar

from msgspec import UNSET, UnsetType
from msgspec.structs import force_setattr

from ...common.options import Heading
from ...protocol.limits.compute import SEQUENCE_MAX
from .column_roles import ROLES, ColumnRoles
from .job import FRACTION, JobSpec
from .setting import Setting
from .value_types import Choice, Integer, Names, Number, Switch, Text

EPOCHS = 3
LEARNING_RATE = 2e-4
CLIP = 1.0
BATCH_SIZE = 4  # The default batch has about the tokens of this many average conversations.
RANK = 8
BETA = 0.1  # TRL's default.
DPO_LEARNING_RATE = 1e-5  # Ten times TRL's default, which is meant for full fine-tuning.
HOLD_OUT_PROMPTS_MIN = 100  # A smaller file needs all its rows, and a tenth of it would measure little.
ALL_LINEAR = "all-linear"
_MODEL_ADDRESS = re.compile(
    r"(?:https?://)?(?:www\.)?(?:huggingface|hf)\.co/(?!datasets/|spaces/)(?P<name>\w[\w.-]*(?:/\w[\w.-]*)??)"
    r"(?:/(?:tree|blob|resolve|commit)/(?P<revision>\w[\w.-]*)(?:/.*)?)?/?(?:[?#].*)?"
)
_STARTING_POINT = ("model", "adapter")
_OBJECTIVE = ("data", "objective")
_NEW_ADAPTER_ONLY: dict[str, Any] = {"group": Heading.LORA, "default_applies": lambda spec: not spec.adapter}


class _ModuleNames(Names):
    """The names of layers, as a list or separated by commas."""

    def canonical(self, value: Any) -> Any:
        names = super().canonical(self.from_text(value) if isinstance(value, str) else value)
        return names if names and all(names) and ALL_LINEAR not in names[1:] else None


class FinetuneSpec(JobSpec, frozen=True, kw_only=True):
    """The settings of a LoRA fine-tuning of a language model."""

    kind: ClassVar[str] = "finetune"
    unknown_message: ClassVar[str] = "is not a setting of finetune"
    python_names: ClassVar[tuple[str, ...]] = (
        *JobSpec.python_names,
        *("loss", "criterion", "loss_fn", "loss_function", "drawn_epochs", "size", "categorical"),
    )
    hints: ClassVar[Mapping[str, str]] = {
        **dict.fromkeys(("load_in_4bit", "quantization_config"), 'use quantize="nf4"'),
        **dict.fromkeys(("tokenizer", "processing_class"), "leave it out, or use cyxnode.train"),
        **dict.fromkeys(("target", "inputs"), "give the roles as columns, or use cyxnode.train"),
    }
    adjustments: ClassVar[Mapping[str, Mapping[str, Any]]] = {
        "validation": {"default": None, "default_text": "the dataset's own, if it has one"},
        "epochs": {"default": EPOCHS, "default_text": str(EPOCHS)},
        "batch_size": {
            "help": "Examples per batch. If not given, batches are packed to the tokens of that many average examples.",
            "default": BATCH_SIZE,
            "default_applies": lambda spec: False,
        },
        "learning_rate": {
            "help": f"Peak learning rate. For DPO, the default is {DPO_LEARNING_RATE:.5f}.",
            "default": LEARNING_RATE,
            "default_applies": lambda spec: spec.objective == "sft",
            "follows": _OBJECTIVE,
        },
        "metrics": {"type": Names("perplexity", "perplexity")},
        "clip": {"default": CLIP},
        "precision": {"follows": ("model", "required_device")},
        "output": {"help": "Folder for the adapter, the job's weights and the receipt."},
    }

    model: Annotated[
        str | UnsetType,
        Setting(
            Text("a Hugging Face model name or a folder"),
            "The base model, or the folder or run name of an adapter to continue from.",
            group=Heading.DATA,
            aliases=("model_name_or_path",),
            is_required=True,
            is_path=True,
        ),
    ] = UNSET
    data: Annotated[
        str | UnsetType,
        Setting(
            Text("a file, a folder or a dataset's name"),
            "Conversations or texts (SFT), or preference pairs (DPO).",
            group=Heading.DATA,
            aliases=("train_dataset",),
            is_required=True,
            is_path=True,
            takes_objects=True,
        ),
    ] = UNSET
    columns: Annotated[
        tuple[str, ...] | UnsetType,
        Setting(
            ColumnRoles(),
            f"Roles of a table's columns, such as Ticket=prompt,Reply=answer. The roles are {', '.join(ROLES)}.",
            group=Heading.DATA,
            metavar="COLUMN=ROLE,…",
            default_text="by their names",
        ),
    ] = UNSET
    system: Annotated[
        str | UnsetType,
        Setting(
            Text(),
            "System message for the conversations that have none. It stays the adapter's default.",
            group=Heading.DATA,
            metavar="TEXT",
        ),
    ] = UNSET
    skip_invalid: Annotated[
        bool | UnsetType,
        Setting(Switch(), "Leave out rows that have errors, and list them.", group=Heading.DATA, default=False),
    ] = UNSET
    hold_out: Annotated[
        bool | UnsetType,
        Setting(
            Switch(),
            "Keep the validation set's prompts out of the training. Without one, hold out up to a tenth of data that "
            f"has at least {HOLD_OUT_PROMPTS_MIN} distinct prompts.",
            group=Heading.DATA,
            default=False,
        ),
    ] = UNSET
    revision: Annotated[
        str | UnsetType,
        Setting(Text(), "Branch, tag or commit of a model on the hub.", group=Heading.DATA, follows=_STARTING_POINT),
    ] = UNSET
    chat_template: Annotated[
        str | UnsetType,
        Setting(
            Text("a Jinja template", Path),
            "Jinja template that replaces the tokenizer's. The flag takes a file.",
            group=Heading.DATA,
            metavar="FILE",
        ),
    ] = UNSET
    upload_base: Annotated[
        bool | UnsetType,
        Setting(
            Switch(), "Upload the base weights, for nodes that cannot reach the hub.", group=Heading.DATA, default=False
        ),
    ] = UNSET
    max_length: Annotated[
        int | UnsetType,
        Setting(
            Integer(2, SEQUENCE_MAX),
            "Maximum tokens of an example. A conversation is cut after its last whole answer that fits, and a text is "
            "split.",
            group=Heading.DATA,
            default_text="the context length",
            aliases=("max_seq_length",),
        ),
    ] = UNSET
    trim_padding: Annotated[
        bool | UnsetType,
        Setting(
            Switch(),
            "For tokenized data that cannot be packed: cut each batch after its last label.",
            group=Heading.DATA,
            default=True,
        ),
    ] = UNSET
    adapter: Annotated[
        str | UnsetType,
        Setting(
            Text("the folder of a PEFT adapter"),
            "PEFT adapter to continue from: a folder or a run's name. It decides rank, alpha and target modules.",
            group=Heading.LORA,
            metavar="DIR",
            is_path=True,
        ),
    ] = UNSET
    rank: Annotated[
        int | UnsetType,
        Setting(
            Integer(1, 4_096),
            "Rank of the LoRA adapter.",
            default=RANK,
            follows=_STARTING_POINT,
            aliases=("r", "lora_r", "lora_rank"),
            flag_alias="lora_r",
            **_NEW_ADAPTER_ONLY,
        ),
    ] = UNSET
    alpha: Annotated[
        float | UnsetType,
        Setting(
            Number(0, 1e6, above=True),
            "LoRA scaling factor alpha.",
            group=Heading.LORA,
            default_text="twice the rank",
            follows=("rank", *_STARTING_POINT),
            aliases=("lora_alpha",),
            flag_alias="lora_alpha",
        ),
    ] = UNSET
    dropout: Annotated[
        float | UnsetType,
        Setting(
            FRACTION,
            "Dropout on the adapter's input.",
            default=0.0,
            follows=(*_STARTING_POINT, *_OBJECTIVE),
            aliases=("lora_dropout",),
            flag_alias="lora_dropout",
            **_NEW_ADAPTER_ONLY,
        ),
    ] = UNSET
    target_modules: Annotated[
        tuple[str, ...] | UnsetType,
        Setting(
            _ModuleNames(f"{ALL_LINEAR}, or names such as q_proj,v_proj"),
            "Layers that get an adapter, such as q_proj,v_proj.",
            default=ALL_LINEAR,
            follows=_STARTING_POINT,
            aliases=("lora_target_modules",),
            **_NEW_ADAPTER_ONLY,
        ),
    ] = UNSET
    quantize: Annotated[
        str | UnsetType,
        Setting(
            Choice("nf4"),
            "QLoRA: nodes keep the base model's linear layers and experts in 4 bits.",
            group=Heading.LORA,
            follows=_STARTING_POINT,
        ),
    ] = UNSET
    objective: Annotated[
        str | UnsetType,
        Setting(
            Choice("sft", "dpo"),
            "Refuse data that is meant for another objective.",
            default_text="by the data",
            follows=("data",),
        ),
    ] = UNSET
    beta: Annotated[
        float | UnsetType,
        Setting(
            Number(0, 100, above=True),
            "DPO: a higher value keeps the model closer to its reference.",
            default=BETA,
            default_text=str(BETA),
            default_applies=lambda spec: spec.objective == "dpo",
            follows=_OBJECTIVE,
        ),
    ] = UNSET

    def __post_init__(self) -> None:
        """Check the settings, and replace the address of a model's page by its name and revision."""
        super().__post_init__()
        if isinstance(self.model, str) and (address := _MODEL_ADDRESS.fullmatch(self.model)):
            force_setattr(self, "model", address["name"])
            if not self.revision and address["revision"] not in (None, "main"):
                force_setattr(self, "revision", address["revision"])

    def _is_keyword(self, name: str) -> bool:
        return name == "trim_padding" or (name in JobSpec.__struct_fields__ and super()._is_keyword(name))
