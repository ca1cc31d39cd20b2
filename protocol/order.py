"""Orders: everything that a worker and its jurors need to compute the same result.

Only the worker and the jurors receive an order. Other nodes see its hash, which `secret` salts. Hyperparameters are
integers scaled by 10^6 (`_micro`) or 10^9 (`_nano`). Training steps are numbered from 0 across the whole job. An order
may start at any step from a given state, which is how a job resumes on another worker.
"""

from __future__ import annotations

from hashlib import sha256
from typing import Annotated, ClassVar, Literal

import msgspec
from msgspec import UNSET, Meta, UnsetType
from msgspec.structs import replace

from .causes import cause_of
from .early_stopping import Plateau, stops_after
from .errors import RemoteError
from .hub import HubFile, HubFiles
from .inference import EngineName, InferTask, max_prompt_tokens
from .lent_mounts import LentMounts, overlapping_path
from .limits import scripts as script_limits
from .limits.compute import (
    ACCUMULATION_MAX,
    EVALUATIONS_MAX,
    GENERATED_TOKEN_UNITS,
    GPUS_MAX,
    LEARNING_RATE_NANO_MAX,
    PROMPT_TOKEN_UNITS,
    SAVED_MAX,
    STEPS_MAX,
)
from .limits.conversation import TOKEN_UNITS_MAX
from .limits.shared import SPEC_MAX_BYTES
from .script_text import EnvironmentRecord, FilePath, ScriptText, VariableName, Variables, path_problem
from .units import Bytes32, CidText, JobKind, Precision

OptimizerName = Literal["adamw", "adam", "sgd"]  # see `executor/optimizers/`
TokenUnits = Annotated[int, Meta(ge=1, le=TOKEN_UNITS_MAX)]


class _Order(msgspec.Struct, frozen=True, forbid_unknown_fields=True, tag_field="kind"):
    """The base class of all orders."""

    kind: ClassVar[JobKind]  # the job kind in the announcement

    @property
    def blobs(self) -> tuple[str, ...]:
        """The distinct CIDs of the blobs that the buyer uploads."""
        fields = ("program", "fixed", "train", "validation", "data", "first_state", "first_outputs", "optimizer_table")
        return tuple(dict.fromkeys(cid for name in fields if isinstance(cid := getattr(self, name, None), str)))

    @property
    def hub_files(self) -> tuple[HubFile, ...]:
        """Files with frozen weights that nodes fetch from a model hub."""
        return getattr(self, "hub", None) or ()

    @property
    def hub_bytes(self) -> int:
        """The total size of the hub files."""
        return sum(file.size for file in self.hub_files)

    @property
    def gated_files(self) -> tuple[HubFile, ...]:
        """The hub files that only accounts with access can download."""
        return tuple(file for file in self.hub_files if file.gated)

    @property
    def public_hub_bytes(self) -> int:
        """The total size of the ungated hub files.

        Jurors may have to fetch gated files from the worker, so those are priced like an upload.
        """
        return self.hub_bytes - sum(file.size for file in self.gated_files)

    @property
    def before(self) -> int:
        """The number of units that were completed before this order."""
        return getattr(self, "first_step", 0) + getattr(self, "first_batch", 0)

    @property
    def needs_secrets(self) -> bool:
        """Whether its worker gets values from the buyer that travel outside the order."""
        return bool(getattr(self, "secret_names", ()))

    @property
    def noun(self) -> str:
        """The word before the `title` in a job's description."""
        return self.kind

    @property
    def title(self) -> str:
        """What the order runs, if it has a name for that which reveals nothing confidential."""
        return ""

    @property
    def survives_pause(self) -> bool:
        """Whether a worker can interrupt the order, and continue it later."""
        return True

    @property
    def precision(self) -> Precision:
        """The precision of a training or prediction job, float32 by default."""
        return "bf16" if getattr(self, "mixed_precision", UNSET) == "bf16" else "float32"

    @property
    def ranks(self) -> int:
        """The number of devices that share each step."""
        return getattr(self, "gpus", UNSET) or 1


class TrainOrder(_Order, frozen=True, kw_only=True, tag="train"):
    """A training job, or its remaining steps."""

    kind = "train"
    program: CidText  # the captured graph of one step (`executor/program/document.py`)
    fixed: CidText | None = None  # safetensors blob with the frozen tensors
    train: CidText  # safetensors blob with one column per input of the graph and one row per example
    validation: CidText | None = None  # the validation set, in the format of `train`
    optimizer: OptimizerName
    learning_rate_nano: Annotated[int, Meta(ge=1, le=LEARNING_RATE_NANO_MAX)]  # the peak learning rate
    schedule: Literal["constant", "linear", "cosine"] = "constant"  # the decay to zero after the warm-up
    warmup: Annotated[int, Meta(ge=0, lt=STEPS_MAX)] = 0  # warm-up steps
    weight_decay_micro: Annotated[int, Meta(ge=0, le=1_000_000)] = 0
    beta1_micro: Annotated[int, Meta(ge=0, le=999_999)] = 900_000  # Adam's beta1, or SGD's momentum
    beta2_micro: Annotated[int, Meta(ge=1, le=999_999)] = 999_000  # Adam's beta2; unused by SGD
    clip_micro: Annotated[int, Meta(ge=0, le=10**12)] = 0  # maximum gradient norm; 0 disables clipping
    accumulation: Annotated[int, Meta(ge=1, le=ACCUMULATION_MAX)] = 1  # batches whose gradients make one step
    epochs: Annotated[int, Meta(ge=1, le=10_000)]
    steps: Annotated[int, Meta(ge=1, le=STEPS_MAX)]  # total steps; the last epoch may end early
    first_step: Annotated[int, Meta(ge=0, lt=STEPS_MAX)] = 0  # steps that are done already
    first_state: CidText  # the state at `first_step`; at step 0 the optimizer state is zero and omitted
    seed: Annotated[int, Meta(ge=0, le=2**53)]
    secret: Bytes32
    mixed_precision: Literal["bf16"] | UnsetType = UNSET  # absent for float32; read it as `precision`
    hub: HubFiles | UnsetType = UNSET  # absent if all frozen weights are in `fixed`; read it as `hub_files`
    optimizer_table: CidText | UnsetType = UNSET
    """Settings by parameter group and step (`executor/steps/optimizer_table.py`). They replace the fields from
    `learning_rate_nano` to `beta2_micro`."""
    gpus: Annotated[int, Meta(ge=2, le=GPUS_MAX)] | UnsetType = UNSET
    """Absent for one device; read it as `ranks`. The `accumulation` batches of a step are dealt out to the ranks in
    turn. `Computation.rank_sum` (`executor/steps/computation.py`) defines such a step."""
    optimizer_steps: Annotated[int, Meta(ge=1, le=STEPS_MAX)] | UnsetType = UNSET
    """The optimizer's step count from earlier jobs. If it is set, the first state includes the optimizer state."""
    also_deliver: Literal["optimizer_state"] | UnsetType = UNSET  # beside the weights, for a job that follows
    reference_entries: Annotated[int, Meta(ge=0, le=2**53)] | UnsetType = UNSET
    """The reference for dead steps (`dead_steps.py`); 0 allows them. Absent: this order's first step sets it."""
    eval_steps: Annotated[int, Meta(ge=1, le=STEPS_MAX)] | UnsetType = UNSET
    """Evaluate after each multiple of it and after the last step. Absent: after each epoch."""
    save_steps: Annotated[int, Meta(ge=1, le=STEPS_MAX)] | UnsetType = UNSET
    """Also deliver the weights after each multiple of it (`saved_weights.py`)."""
    result: Literal["best"] | UnsetType = UNSET  # the buyer takes the saved weights with the lowest validation loss
    data_format: Literal["token_stream"] | UnsetType = UNSET
    """The form of `train` and `validation` (`executor/data/token_stream.py`). Absent: they have columns."""
    patience: Annotated[int, Meta(ge=1, le=STEPS_MAX)] | UnsetType = UNSET
    """End after this many evaluations without a lower validation loss (`early_stopping.py`)."""
    plateau: Plateau | UnsetType = UNSET  # what `patience` has counted before this order

    def __post_init__(self) -> None:
        for name, max_count in ("eval_steps", EVALUATIONS_MAX), ("save_steps", SAVED_MAX):
            if (interval := getattr(self, name)) and self.steps > max_count * interval:
                raise ValueError(f"{name} is {interval}, which is more than {max_count} times in {self.steps} steps")
        if self.accumulation % self.ranks:
            raise ValueError(f"a step has {self.accumulation} batches, which {self.ranks} GPUs cannot share equally")
        if self.first_step >= self.steps:
            raise ValueError(f"first_step is {self.first_step}, but the training job has {self.steps} steps")

    @property
    def units(self) -> int:
        """The number of remaining steps. As units of payment and verification, they are numbered from 1."""
        return self.steps - self.first_step

    @property
    def evaluations(self) -> int:
        """The number of remaining evaluations, if there is a validation set."""
        if self.eval_steps:
            return -(-self.steps // self.eval_steps) - self.first_step // self.eval_steps
        return -(-self.units * self.epochs // self.steps)

    @property
    def has_intervals(self) -> bool:
        """Whether `eval_steps` or `save_steps` is set."""
        return bool(self.eval_steps or self.save_steps)

    def stops_early(self, plateau: Plateau | UnsetType, step: int) -> bool:
        """Return whether `patience` ends the job after `step`, although more steps are ordered."""
        return step < self.steps and stops_after(self.patience, plateau, step)

    def evaluations_by(self, step: int) -> int:
        """Return the number of evaluations that are scheduled up to the one after `step`, and with it."""
        return step // self.eval_steps if self.eval_steps else step * self.epochs // self.steps

    def can_count(self, before: Plateau | UnsetType, after: Plateau | UnsetType) -> bool:
        """Return whether some validation losses at the scheduled evaluations lead from one plateau to the other.

        The new one must be at an evaluation, and each evaluation adds at most one to the count. So the evaluation at
        which the count began never moves back, also if a restarted worker has dropped some or has counted ahead.
        """
        if after is UNSET or after == before:
            return after == before
        number = self.evaluations_by(after.step)
        interval = self.eval_steps or after.step // max(1, number)
        # The length of an epoch is known only to the extent that the order's last step is in its last epoch.
        is_scheduled = after.step == number * interval and (
            self.eval_steps or interval * (self.epochs - 1) < self.steps
        )
        began = 1 if before is UNSET else self.evaluations_by(before.step) - before.stale_count
        return bool(is_scheduled) and number - after.stale_count >= began

    def saved_steps(self, after: int = 0, units: int = STEPS_MAX) -> range:
        """Return the steps whose weights are saved, among the `units` that follow step `after`, or `first_step` if that
        is later.

        The last step is never one of them: its weights are the result.
        """
        after = max(after, self.first_step)
        interval = self.save_steps
        return (
            range(after - after % interval + interval, min(after + units + 1, self.steps), interval)
            if interval
            else range(0)
        )


OUTPUTS = "outputs"  # the name of a prediction graph's output, and of the only tensor in its result


class PredictOrder(_Order, frozen=True, kw_only=True, tag="predict"):
    """A prediction job, or its remaining batches."""

    kind = "predict"
    program: CidText  # the captured forward pass (`executor/program/document.py`)
    fixed: CidText | None = None  # safetensors blob with its tensors
    data: CidText  # safetensors blob with one column per input of the graph and one row per example
    batches: Annotated[int, Meta(ge=1, le=STEPS_MAX)]  # total batches; the last is filled by overlapping
    first_batch: Annotated[int, Meta(ge=0, lt=STEPS_MAX)] = 0  # batches that are done already
    first_outputs: CidText | None = None  # the outputs of the completed batches, with which the result begins
    secret: Bytes32
    mixed_precision: Literal["bf16"] | UnsetType = UNSET  # absent for float32; read it as `precision`
    hub: HubFiles | UnsetType = UNSET  # absent if all frozen weights are in `fixed`; read it as `hub_files`

    def __post_init__(self) -> None:
        if self.first_batch >= self.batches:
            raise ValueError(f"first_batch is {self.first_batch}, and there are {self.batches} batches")

    @property
    def units(self) -> int:
        """The number of remaining batches. As units of payment and verification, they are numbered from 1."""
        return self.batches - self.first_batch


class AnswerOrder(_Order, frozen=True, kw_only=True, tag="answers"):
    """An inference job: prompts for one language model, verified by jurors and paid per token."""

    kind = "infer"
    model: Bytes32  # the `model_id`, which also names the pool, since jurors need the same file
    task: InferTask
    secret: Bytes32
    engine: EngineName | UnsetType = UNSET  # that worker and jurors must run; absent for nodes of release 0.4.0

    def __post_init__(self) -> None:
        if self.task.dimensions or self.task.logprobs is not None:
            raise ValueError("embeddings and logprobs are available only in conversations")

    @property
    def survives_pause(self) -> bool:
        return False  # It has no checkpoints.

    @property
    def units(self) -> int:
        """The number of prompts. As units of verification, they are numbered from 1."""
        return len(self.task.prompts)


class ConversationOrder(_Order, frozen=True, kw_only=True, tag="conversation"):
    """A conversation: any number of prompts for one model, until the contract's units are used up.

    There is no jury. The buyer signs for each response before it gets the next one.
    """

    kind = "converse"
    model: Bytes32
    prompt_units: TokenUnits = PROMPT_TOKEN_UNITS  # contract units per input token
    generated_units: TokenUnits = GENERATED_TOKEN_UNITS  # contract units per output token
    secret: Bytes32

    def units_of(self, prompt_tokens: int, generated_tokens: int) -> int:
        """Return the contract units that a response costs."""
        return prompt_tokens * self.prompt_units + generated_tokens * self.generated_units

    def max_task_units(self, task: InferTask) -> int:
        """Return the contract units that the longest possible response to a task would cost."""
        return self.units_of(max_prompt_tokens(task), 0 if task.dimensions else task.num_predict)


class ScriptOrder(_Order, frozen=True, kw_only=True, tag="script"):
    """A member's own program, which runs in its uploaded folder. No juror can verify it (`scripts.py`)."""

    kind = "script"
    runs: Literal["script", "notebook", "command"]
    command: Annotated[tuple[ScriptText, ...], Meta(min_length=1, max_length=script_limits.ARGUMENTS_MAX)]
    """The path of the script or notebook from `start`, or a program's name, followed by the arguments."""
    manifest: CidText  # the `Manifest` of the folder
    contents: Annotated[tuple[CidText, ...], Meta(max_length=script_limits.INPUT_BLOBS_MAX)]  # the blobs that it names
    packages: Annotated[tuple[ScriptText, ...], Meta(max_length=script_limits.VARIABLES_MAX)] = ()  # from `--with`
    variables: Variables = ()
    secret_names: Annotated[tuple[VariableName, ...], Meta(max_length=script_limits.VARIABLES_MAX)] = ()
    """The variables whose values travel outside the order, in `ScriptCredentials`."""
    time_limit_s: Annotated[int, Meta(ge=1, le=script_limits.TIME_LIMIT_MAX_S)] = script_limits.TIME_LIMIT_DEFAULT_S
    restart: bool = False  # whether it is started again after a pause or a crash of the node
    secret: Bytes32  # salts the order's hash
    gpus: Annotated[int, Meta(ge=2, le=GPUS_MAX)] | UnsetType = UNSET  # absent for one device; read it as `ranks`
    environment: EnvironmentRecord | UnsetType = UNSET  # the record of the packages of the job that this one repeats
    lent: LentMounts | UnsetType = UNSET  # the folders of the node's owner that it reads
    start: FilePath | UnsetType = UNSET  # the subfolder of the upload in which it starts; absent for the top

    def __post_init__(self) -> None:
        if self.start is not UNSET and (problem := path_problem(self.start)):
            raise ValueError(f"the start folder {problem}")
        if path := overlapping_path(self.lent or ()):
            raise ValueError(f"several lent folders are at or below {path!r:.80}")

    @property
    def lent_names(self) -> tuple[str, ...]:
        return tuple(dict.fromkeys(mount.name for mount in self.lent or ()))

    @property
    def blobs(self) -> tuple[str, ...]:
        return tuple(dict.fromkeys((self.manifest, *self.contents)))

    @property
    def title(self) -> str:
        """The words of the command that say what it runs. Further arguments may be confidential."""
        command = self.command
        if len(command) > 2 and command[0] == "env" and command[1].startswith("--chdir="):  # of release 0.8.0
            command = command[2:]
        match command:
            case (program, "-m", module, *_) if program.startswith("python"):
                return f"{program} -m {module}"
            case ("bash", path, *_) if path.startswith("./"):
                return f"bash {path}"
        return command[0]

    @property
    def noun(self) -> str:
        return self.runs

    @property
    def survives_pause(self) -> bool:
        return self.restart

    @property
    def units(self) -> int:
        """The most seconds of running time that the buyer pays for."""
        return self.time_limit_s


ProgramOrder = TrainOrder | PredictOrder  # the orders that run a captured graph
SlotOrder = ProgramOrder | ScriptOrder  # the orders that any node's slots can run, as opposed to a model's servers
ClaimedOrder = SlotOrder | AnswerOrder  # the orders that have a number of units, and are paid by claims
AnyOrder = ClaimedOrder | ConversationOrder
_DECODER = msgspec.msgpack.Decoder(AnyOrder)


def mixed_precision_of(precision: Precision) -> Literal["bf16"] | UnsetType:
    """Return the value of an order's `mixed_precision`.

    A float32 order leaves it out, so each order has one encoding.
    """
    return UNSET if precision == "float32" else precision


def continued(
    order: ProgramOrder,
    units: int,
    state: str,
    reference: int | UnsetType = UNSET,
    plateau: Plateau | UnsetType = UNSET,
) -> ProgramOrder:
    """Return the remainder of an order after `units` are done.

    `state` is the resulting training state, or the outputs so far. A training job keeps the `reference` for dead steps
    from its first claim, and takes the `plateau` of its last one.
    """
    if isinstance(order, PredictOrder):
        return replace(order, first_batch=order.first_batch + units, first_outputs=state)
    reference = reference if order.reference_entries is UNSET else order.reference_entries
    step = order.first_step + units
    return replace(order, first_step=step, first_state=state, reference_entries=reference, plateau=plateau)


def as_judged(order: AnyOrder) -> AnyOrder:
    """Return the order without the blobs that jurors do not need: the validation set and earlier outputs."""
    if isinstance(order, PredictOrder):
        return replace(order, first_outputs=None)
    return replace(order, validation=None) if isinstance(order, TrainOrder) else order


def encode_order(order: AnyOrder) -> bytes:
    """Return the canonical encoding of an order, which is sent and hashed."""
    return msgspec.msgpack.encode(order)


def decode_order(encoded: bytes) -> AnyOrder:
    """Decode an order of any kind from untrusted bytes. Raises RemoteError."""
    if len(encoded) > SPEC_MAX_BYTES:
        raise RemoteError(f"the order has {len(encoded)} bytes, at most {SPEC_MAX_BYTES} are allowed")
    try:
        order: AnyOrder = _DECODER.decode(encoded)
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise RemoteError(f"the order cannot be read: {cause_of(error, 200)}") from None
    if encode_order(order) != encoded:
        raise RemoteError("the order is not in canonical encoding")
    return order


def order_hash(encoded: bytes) -> bytes:
    """Return the hash by which a contract names an encoded order."""
    return sha256(encoded).digest()
