"""Lets one buyer's adapters and their base model run in one process, so that their weights are loaded once.

Each requested model has a registry entry with its own id and offer. Its `shared` entry stands for the process, and is
the one that is loaded and evicted. A process reads its adapters at its start, so it is replaced when they change.

Models share a process only if their base file, chat template, context and buyers are equal. So a base model that a
second buyer requests leaves the process with the first buyer's adapters.

Zeroing the KV caches of eight sequences can take longer than the rest of a start. So a process has only one sequence
until a buyer wants concurrent responses, and is then replaced.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from hashlib import sha256

from ....protocol.errors import ExecutionFailed, LocalError
from ....protocol.language_model import ModelManifest
from ....protocol.limits.compute import MODEL_NAME_MAX_CHARS
from ....protocol.units import NodeId
from ..backends.llama_cpp.options import LoadOptions, Variant
from ..backends.llama_cpp.template import reasoning_tags
from ..backends.placement import DEFAULT_PLACEMENT, ModelPlacement
from ..gguf.shards import shard_names
from .adding import checked_record
from .hosted import HostedFiles, llama_source
from .kinds.llama import LlamaSource
from .record import RegisteredModel
from .registry import ModelRegistry
from .served import ServedModel
from .session import Speed
from .sizing import contexts_with_room
from .sources import AvailableModel, ModelHandle


@dataclass(frozen=True, slots=True)
class _HostedSource:
    llama: LlamaSource
    availability: AvailableModel
    options: LoadOptions

    async def probe(self, registered: RegisteredModel) -> AvailableModel:
        return self.availability

    async def load(self, registered: RegisteredModel, placement: ModelPlacement = DEFAULT_PLACEMENT) -> ModelHandle:
        """Load the model. An error goes to the buyer, so it names none of the owner's paths."""
        options = replace(self.options, hardware=placement)
        try:
            return await self.llama.load_measured(registered, self.availability, options)
        except ExecutionFailed as error:
            if template_problem := str(error).partition("common_chat_templates_init: ")[2]:
                problem = f"llama.cpp cannot read its chat template: {template_problem}"
                raise LocalError(problem, fix="correct or simplify chat_template.jinja") from None
            message, fix = (
                text.replace(registered.record.path, "the model").replace(f"{registered.folder.absolute()}/", "")
                for text in (error.message, error.fix)
            )
            raise ExecutionFailed(message, fix=fix) from None


@dataclass(slots=True)
class ModelDemand:
    """Who has requested a model, and whether one of them sends concurrent requests. Both only grow."""

    buyers: set[NodeId] = field(default_factory=set)
    is_concurrent: bool = False


@dataclass(frozen=True, slots=True)
class _Member:
    """A requested model."""

    files: HostedFiles
    demand: ModelDemand
    context: int

    @property
    def adapter_path(self) -> str:
        return str(self.files.adapter.path.absolute()) if self.files.adapter else ""

    @property
    def sharing_key(self) -> tuple[object, ...]:
        """All that must be equal among the models of one process."""
        header = self.files.size.header
        template = self.files.chat.template or ("" if header.has_tool_template else header.chat_template)
        return self.files.base.path, template, self.context, frozenset(self.demand.buyers)


class SharedProcesses:
    """Serves the models that buyers request, and assigns them to processes."""

    def __init__(self, registry: ModelRegistry) -> None:
        self._registry = registry
        self._loaded_models = registry.loaded_models
        self._members = dict[ServedModel, _Member]()
        self._processes = dict[tuple[object, ...], ServedModel]()

    @contextmanager
    def hosting(self, repository: str, key: bytes, files: HostedFiles, demand: ModelDemand) -> Iterator[ServedModel]:
        """Serve a model, whose id covers `key`, while the context is open. Call `regroup` whenever `demand` grows."""
        member = self._with_best_context(files, demand)
        manifest = ModelManifest(
            name=repository.lstrip("_.-/")[:MODEL_NAME_MAX_CHARS],
            kind="gguf",
            digest=sha256(key + files.base.path.resolve().name.encode()).digest(),
            tokenizer="model",
            quantisation=files.size.quantisation,
            context_length=member.context,
        )
        record = checked_record(manifest, 0, path=str(files.base.path.absolute()))
        entry = self._entry(RegisteredModel(record, files.base.path.parent), [member])
        entry.variant = Variant(member.adapter_path, files.chat.stop_tokens)
        self._members[entry] = member
        try:
            self.regroup()
            with self._registry.hosting(entry):
                yield entry
        finally:
            del self._members[entry]
            self.regroup()

    def needs_shorter_context(self, entry: ServedModel) -> bool:
        """Return whether other work has come that leaves room for this model only with a shorter context."""
        member = self._members.get(entry)
        if member is None or self._loaded_models.fits(entry.process):
            return False
        return max(contexts_with_room(member.files.size, self._loaded_models), default=member.context) < member.context

    def regroup(self) -> None:
        """Assign each model to a process. One that is no longer needed is unloaded after its last response."""
        groups = list[dict[ServedModel, _Member]]()
        for entry, member in self._members.items():
            if group := next((group for group in groups if self._may_join(member, list(group.values()))), None):
                group[entry] = member
            else:
                groups.append({entry: member})
        previous = self._processes
        self._processes = {}
        for group in groups:
            entry, member = next(iter(group.items()))
            members = list(group.values())
            key = (member.files.base.path, member.context, _load_options(members), _is_concurrent(members))
            if key not in self._processes:
                self._processes[key] = previous.pop(key) if key in previous else self._entry(entry.registered, members)
            for entry in group:
                entry.shared = self._processes[key]
        for process in previous.values():
            process.removed = True
            process.stale = True

    def _with_best_context(self, files: HostedFiles, demand: ModelDemand) -> _Member:
        """Take the context of a model to share a process with, or else the longest that fits beside current work."""
        contexts = sorted(contexts_with_room(files.size, self._loaded_models) or files.size.contexts, reverse=True)
        candidates = [_Member(files, demand, context) for context in contexts]
        keys = {member.sharing_key for member in self._members.values()}
        return next((member for member in candidates if member.sharing_key in keys), candidates[0])

    def _may_join(self, member: _Member, group: list[_Member]) -> bool:
        """Return whether a model suits a process, and its adapter does not take the room that it would have alone."""
        if member.sharing_key != group[0].sharing_key:
            return False
        together = _availability([*group, member])
        has_room_for = self._loaded_models.has_room_for
        keeps_room = has_room_for(together) or not has_room_for(_availability([member]))
        return keeps_room and together.size <= member.files.size.limit_bytes

    def _entry(self, registered: RegisteredModel, members: list[_Member]) -> ServedModel:
        source = _HostedSource(llama_source(self._registry), _availability(members), _load_options(members))
        return ServedModel(registered, Speed(registered.record), source.availability, reason="", source=source)


def _availability(members: list[_Member]) -> AvailableModel:
    files = members[0].files
    model = files.size.contexts[members[0].context].enlarged(sum(len(member.files.adapter or ()) for member in members))
    thinking = reasoning_tags(files.chat.template or files.size.header.chat_template) is not None
    # Without an engine, the model joins no pool of jurors and is sold only in conversations.
    return replace(model, engine="", thinking=thinking, spare_size=model.spare_size if _is_concurrent(members) else 0)


def _is_concurrent(members: list[_Member]) -> bool:
    return any(member.demand.is_concurrent or len(member.demand.buyers) > 1 for member in members)


def _load_options(members: list[_Member]) -> LoadOptions:
    adapters = tuple(member.adapter_path for member in members if member.adapter_path)
    template = max(member.files.chat.template for member in members)  # that of a base model is empty
    shards = tuple(shard_names(str(members[0].files.base.path.absolute()))[1:])
    return LoadOptions(
        shards=shards, projector=members[0].files.projector, adapters=adapters, template=template, verified=True
    )
