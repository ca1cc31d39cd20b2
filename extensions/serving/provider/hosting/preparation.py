"""Turns a buyer's request into the GGUF files of a base model and an adapter.

Everything that can be checked without the base model's weights is checked before they are downloaded. All files are
blobs of the node's store, so they share its quota and its eviction with the weights of trainings.

An adapter on Gemma 4's `per_layer_model_projection` gets a private conversion with that layer merged, because llama.cpp
would ignore it.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, AsyncIterator, Callable, Collection
from contextlib import aclosing, asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path
from tempfile import TemporaryDirectory

import trio
from msgspec.structs import replace

from .....executor.limits import GGUF_HEADER_MAX_BYTES
from .....executor.sandbox.sandbox import SandboxChoice
from .....protocol.bounded_dict import BoundedDict
from .....protocol.causes import shortened
from .....protocol.errors import LocalError, TransientError
from .....protocol.limits.hosting import BASE_DOWNLOADS_MAX, HOSTED_MAX, HOSTING_POLL_S
from .....protocol.limits.shared import MICRO
from .....protocol.messages.hosting import HostState, HostStatus, HubModel, LoraAdapter, adapter_job
from .....protocol.ports.machine import Blob, BlobFile
from .....protocol.units import NodeId
from .....scheduler.data.hub import on_received
from .....scheduler.data.service import DataService
from .....scheduler.worker.awards.allowance import DailyAllowance
from ...gguf.conversion import start_converter
from ...gguf.conversion_job import SERVED_QUANTISATIONS, ConversionJob, ConversionReport
from ...gguf.errors import no_template_error
from ...gguf.folder import CONVERTER_VERSION
from ...models.hosted import HostedFiles, fit_model
from ...models.on_demand import on_demand_rules
from ...models.registry import ModelRegistry
from ...models.sources import ModelSize
from .repository import Metadata, Repositories, Repository, cache_name, mark_used

_ADAPTER_HEADER_MAX_BYTES = 4 * 1024**2
_PLANS_MAX = 2
_OLDER_QUANTISATIONS = ("Q5_1", "Q5_0", "Q4_1", "Q4_0")  # what release 0.5.0 chose for a small device


@dataclass(slots=True)
class Resources:
    """What the preparations of one node share."""

    data: DataService
    repositories: Repositories
    registry: ModelRegistry
    sandbox: SandboxChoice
    pause_reason: Callable[[], str]
    conversion_lock: trio.Lock = field(default_factory=trio.Lock)  # one base model at a time
    check_lock: trio.Lock = field(default_factory=trio.Lock)  # one tokenizer or adapter at a time
    downloads: trio.Semaphore = field(default_factory=lambda: trio.Semaphore(BASE_DOWNLOADS_MAX))
    plans: BoundedDict[str, tuple[bytes, ConversionReport]] = field(default_factory=lambda: BoundedDict(_PLANS_MAX))
    """The GGUF headers and reports of the latest base models, whose tokenizers take seconds to convert."""
    verified_bases: BoundedDict[str, BlobFile] = field(default_factory=lambda: BoundedDict(HOSTED_MAX))
    """The conversions that this process has hashed, by CID. Hashing one takes longer than loading it."""

    def uploads_of(self, repository: Repository) -> DataService:
        """Return the namespace for the base models of the buyer that uploads this one."""
        return self.data.of_buyer(b"bases/" + repository.uploader)

    def missing_bytes(self, model: HubModel, repository: Repository) -> int:
        """Return how much of a base model would have to be downloaded."""
        if repository.uploaded is not None:  # The buyer shares the files unless a conversion cannot need them.
            blobs = self.uploads_of(repository).blobs
            has_texts = all(blobs.size(file.cid) for file in repository.uploaded.texts.values())
            return sum(shard.size for shard in repository.uploaded.shards if not (has_texts and blobs.size(shard.cid)))
        store = self.data.store
        names = (
            conversion_name(model, repository, quantisation, omits_bos)
            for quantisation in (*SERVED_QUANTISATIONS, *_OLDER_QUANTISATIONS)
            for omits_bos in (False, True)
        )
        if any(store.size(store.resolve(name)) for name in names):
            return 0
        return self.data.weights.missing_bytes(repository.files)


def conversion_name(model: HubModel, repository: Repository, quantisation: str, omits_bos: bool) -> str:
    """Return the store's name for a converted base model, which all buyers share if it is from a hub."""
    nf4 = model.adapter.nf4 if model.adapter else None
    rounding = f"{nf4} with experts" if nf4 and model.adapter and model.adapter.nf4_experts else nf4
    return cache_name("gguf", CONVERTER_VERSION, repository, quantisation, rounding, omits_bos)


@dataclass(slots=True)
class Preparation:
    """The files of one requested model. `key` identifies the request, and `discard` must be called at the end."""

    resources: Resources
    key: bytes
    buyer: NodeId
    model: HubModel
    repository: Repository
    allowance: DailyAllowance
    _state: HostState = "checking"
    _done_bytes: int = 0
    _total_bytes: int = 0
    _plan: ConversionReport = field(default_factory=ConversionReport)
    _upload_paths: list[Path] = field(default_factory=list)
    _base_name: str = ""
    _base_cid: str = ""
    _adapter_cid: str = ""
    _shards: tuple[tuple[bytes, int], ...] = ()

    @property
    def status(self) -> HostStatus:
        """The progress of `run`."""
        done_bytes = self._done_bytes
        reason = self.resources.pause_reason() if self._state in ("checking", "converting") else ""
        if self._state == "receiving" and self.model.adapter is not None:
            done_bytes = self._upload.blobs.stored_bytes(self.model.adapter.weights)
        elif self._state == "downloading":
            progress = self.resources.data.weights.progress(self.key)
            done_bytes = progress.done_bytes if progress is not None else self._total_bytes
            reason = shortened(progress.cause) if progress is not None else ""
        return HostStatus(state=self._state, done_bytes=done_bytes, total_bytes=self._total_bytes, reason=reason)

    async def run(self) -> HostedFiles:
        """Return the files, which are pinned. Raises LocalError for an unsuitable request, or another CyxError."""
        adapter = self.model.adapter
        with TemporaryDirectory(prefix="cyxnode-model-") as name:
            folder = Path(name)
            await self._write_metadata(folder)
            try:
                adapter_file = await self._adapter_file(folder, adapter) if adapter else None
                async with self.resources.check_lock:
                    header_path = await self._make_plan(folder)
                base, size = await self._fitted_base(folder, header_path, len(adapter_file or ()))
            finally:
                if adapter is not None:
                    self.allowance.spend(self._upload.blobs.stored_bytes(adapter.weights))
                    self._upload.blobs.pin(b"upload/" + self.key, ())
                    self._upload.blobs.drop(adapter.weights)
        return HostedFiles(base, adapter_file, size, self._plan.chat)

    def pin(self, *, with_base: bool = True) -> None:
        """Protect the adapter from eviction, and a shared base model only `with_base`."""
        with_base |= self._plan.merges_adapter
        self.resources.data.store.pin(self.key, [self._adapter_cid, self._base_cid if with_base else ""])

    @property
    def has_base(self) -> bool:
        """Whether the converted base model is still stored."""
        return self.resources.data.store.size(self._base_cid) is not None

    def discard(self) -> None:
        """Delete the adapter. A shared base model stays cached."""
        data = self.resources.data
        data.store.pin(self.key, ())
        data.store.drop(self._adapter_cid)
        if self._plan.merges_adapter:
            data.store.room()  # deletes the base, unless another buyer has uploaded the same adapter
        else:
            mark_used(data, self._base_cid)

    @property
    def _upload(self) -> DataService:
        """A namespace for this request alone, so that the buyer has to deliver every byte of its adapter."""
        return self.resources.data.of_buyer(b"hosting/" + self.key)

    def _enter(self, state: HostState, total_bytes: int = 0) -> None:
        self._state = state
        self._done_bytes = 0
        self._total_bytes = total_bytes

    async def _read_metadata(self, repository: Repository) -> Metadata:
        return await self.resources.repositories.read_metadata(repository)

    async def _write_metadata(self, folder: Path) -> None:
        metadata = await self.resources.repositories.metadata(self.repository, self._read_metadata)
        self._shards = metadata.shards
        for path, text in metadata.texts.items():
            (folder / path).parent.mkdir(exist_ok=True)
            (folder / path).write_bytes(text)

    async def _receive(self, adapter: LoraAdapter) -> Path:
        upload = self._upload
        self._enter("receiving", adapter.size)
        upload.blobs.pin(b"upload/" + self.key, [adapter.weights])
        await self._bring(upload, adapter.weights, adapter.size)
        upload.blobs.expire(adapter.weights, 0)  # Only the pin keeps it, so it does not survive a crash.
        return file_of(await upload.blobs.lend(adapter.weights)).path

    async def _bring(self, upload: DataService, cid: str, size: int, chunks: Collection[int] | None = None) -> None:
        """Download one of the buyer's files, or some of its chunks."""
        true_size = await upload.bring(
            cid,
            [self.buyer],
            job=adapter_job(upload.wire.me, cid),
            max_bytes=size,
            chunks=chunks,
            min_bytes_per_s=on_demand_rules(upload.wire.policy).upload_min_bytes_per_s,
        )
        if true_size != size:
            raise LocalError(f"a file has {true_size} bytes, but {size} were announced", field="adapter")

    async def _make_plan(self, folder: Path) -> Path:
        """Check the base model, and return a file with its GGUF header. A shared plan sees none of a buyer's bytes."""
        merged_adapter = self.model.adapter if self._plan.merges_adapter else None
        job = ConversionJob("plan", self._shards, merged_adapter)
        name = cache_name(self.repository, merged_adapter)
        if name not in self.resources.plans:
            async with start_converter(self.resources.sandbox, folder) as conversion:
                pieces = conversion.output(job, self._upload_paths if merged_adapter else (), GGUF_HEADER_MAX_BYTES)
                header = b"".join([piece async for piece in pieces])
            self.resources.plans[name] = header, conversion.report
        header, plan = self.resources.plans[name]
        if self.model.adapter is None and plan.chat.lacks_template:
            raise no_template_error()
        self._plan = replace(self._plan, sizes=plan.sizes) if self._adapter_cid else plan
        header_path = folder / "header.gguf"
        header_path.write_bytes(header)
        return header_path

    async def _adapter_file(self, folder: Path, adapter: LoraAdapter) -> BlobFile:
        """Receive and convert the adapter. The converter starts during the upload."""
        job = ConversionJob("adapter", self._shards, adapter, label=self.key.hex())
        max_bytes = 2 * adapter.size + _ADAPTER_HEADER_MAX_BYTES  # 16-bit numbers become float32
        async with start_converter(self.resources.sandbox, folder) as conversion:
            self._upload_paths = [await self._receive(adapter)]
            self._enter("checking")
            async with self.resources.check_lock:
                output = conversion.output(job, self._upload_paths, max_bytes)
                self._adapter_cid = await self._store(cache_name("adapter", self.key), output)
                self._plan = conversion.report
                self.pin()
        return file_of(await self.resources.data.store.lend(self._adapter_cid))

    async def _fitted_base(self, folder: Path, header_path: Path, adapter_bytes: int) -> tuple[BlobFile, ModelSize]:
        """Return the base model in the quantisation that fits the device, converting it unless it is cached."""
        size = await fit_model(self.resources.registry, header_path, self._plan, adapter_bytes, self._older_sizes())
        name = conversion_name(self.model, self.repository, size.quantisation, self._plan.chat.omits_bos)
        self._base_name = cache_name(name, self.key) if self._plan.merges_adapter else name
        return await self._cached_base() or await self._make_base(folder, size), size

    def _older_sizes(self) -> dict[str, int]:
        """Return the sizes of the cached conversions of release 0.5.0, if a K-quant would need a download."""
        data = self.resources.data
        sizes = {}
        for quantisation in _OLDER_QUANTISATIONS if data.weights.missing_bytes(self.repository.files) else ():
            name = conversion_name(self.model, self.repository, quantisation, self._plan.chat.omits_bos)
            if size := data.store.size(data.store.resolve(name)):
                sizes[quantisation] = size
        return sizes

    async def _cached_base(self) -> BlobFile | None:
        data = self.resources.data
        self._base_cid = data.store.resolve(self._base_name)
        if not self.has_base:
            return None
        self.pin()
        if not self._plan.merges_adapter:
            mark_used(data, self._base_cid)
        self._enter("loading")
        verified_bases = self.resources.verified_bases
        if (base := verified_bases.get(self._base_cid)) is None or not base.path.exists():
            if (blob := await data.store.lend(self._base_cid)) is None:
                return None
            base = verified_bases[self._base_cid] = file_of(blob)
        return base

    async def _make_base(self, folder: Path, size: ModelSize) -> BlobFile:
        async with self._downloaded_weights(size.file_bytes):
            self._enter("waiting")
            async with self.resources.conversion_lock:
                return await self._cached_base() or await self._convert_base(folder, size)

    @asynccontextmanager
    async def _downloaded_weights(self, conversion_bytes: int) -> AsyncIterator[None]:
        """Download the repository's weights, and hold them. A job that needs their disk space interrupts the block."""
        resources = self.resources
        weights = resources.data.weights
        self._enter("waiting")
        with trio.CancelScope() as preemption:
            try:
                if weights.missing_bytes(self.repository.files):
                    async with resources.downloads:
                        await self._download(conversion_bytes, preemption)
                else:
                    await self._download(conversion_bytes, preemption)
                yield
                return
            finally:
                weights.release(self.key)
        raise TransientError("a job needs the disk space of the base model: retry when it has ended")

    async def _download(self, conversion_bytes: int, preemption: trio.CancelScope) -> None:
        data = self.resources.data
        check_allowance(self.allowance)
        data.weights.reserve(self.key, self.repository.files, preemption=preemption)
        if not data.weights.reservations[self.key].granted.is_set() or data.store.room() < conversion_bytes:
            raise self._no_disk_error(conversion_bytes)
        self._enter("downloading", self.repository.weight_bytes)
        token = on_received.set(self.allowance.spend)
        try:
            await data.weights.fetch(self.key, self.repository.files, conversion_bytes)
        finally:
            on_received.reset(token)

    def _no_disk_error(self, conversion_bytes: int) -> LocalError:
        needed_mb = -(-(self.repository.weight_bytes + conversion_bytes) // MICRO)
        need = "and its conversion need" if conversion_bytes else "needs"
        return LocalError(
            f"{self.repository.name} {need} {needed_mb} MB of disk, which the node lacks",
            fix="choose a smaller model, or ask the node's owner to free space or raise --max-disk",
        )

    async def _lend_weights(self) -> list[BlobFile]:
        data = self.resources.data
        return [file_of(await data.hub.lend(file, data.store, data.wire.clock, ())) for file in self.repository.files]

    async def _convert_base(self, folder: Path, size: ModelSize) -> BlobFile:
        self._before_write(size.file_bytes)
        self._enter("converting", size.file_bytes)
        blobs = await self._lend_weights()
        adapter = self.model.adapter
        is_private = self._plan.merges_adapter  # A shared file is made without any of the buyer's bytes.
        job = ConversionJob(
            "model",
            self._shards,
            adapter if is_private else None,
            quantisation=size.quantisation,
            nf4=adapter.nf4 if adapter else None,
            nf4_experts=bool(adapter and adapter.nf4_experts),
            omits_bos=self._plan.chat.omits_bos,
        )
        paths = [blob.path for blob in blobs] + (self._upload_paths if is_private else [])
        async with start_converter(self.resources.sandbox, folder) as conversion:
            self._base_cid = await self._store(self._base_name, conversion.output(job, paths, size.file_bytes))
            self.pin()
        return file_of(await self._cached_base())

    async def _store(self, name: str, output: AsyncGenerator[bytes, None]) -> str:
        """Store a conversion's output. The blob has expired, so the caller must pin it before it awaits anything."""
        async with aclosing(self._metered(output)) as pieces:
            return await self.resources.data.store.put_named(name, pieces, until_ms=0)

    async def _metered(self, output: AsyncGenerator[bytes, None]) -> AsyncGenerator[bytes, None]:
        async with aclosing(output) as pieces:
            async for piece in pieces:
                self._before_write(self._total_bytes - self._done_bytes)
                self._done_bytes = min(self._total_bytes, self._done_bytes + len(piece))
                self.allowance.spend(len(piece))
                yield piece
                await self._wait_while_paused()

    def _before_write(self, remaining_bytes: int) -> None:
        """Raise to abandon a conversion. One that a buyer has requested always continues, and may evict the cache."""

    async def _wait_while_paused(self) -> None:
        """Stop reading during the owner's pause, so that the full pipe suspends the converter."""
        while True:
            if not self.resources.pause_reason():
                return
            await trio.sleep(HOSTING_POLL_S)


def check_allowance(allowance: DailyAllowance) -> None:
    """Raise TransientError if a buyer may not cause more unpaid work now."""
    if allowance.is_exhausted:
        limit = f"{allowance.bytes_per_day // MICRO} MB a day"
        raise TransientError(f"the node has reached its limit for unpaid downloads and conversions, {limit}")


def file_of(blob: Blob | None) -> BlobFile:
    if not isinstance(blob, BlobFile):
        raise TransientError("a file was damaged on the node's disk")
    return blob
