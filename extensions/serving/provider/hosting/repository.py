"""Reads a model's metadata from the node's own hubs, and caches it in the blob store.

A buyer supplies only a name, so it cannot pass its own files off as those of a repository. The configuration files and
tensor tables are only stored here; the sandboxed converter parses them.
"""

from __future__ import annotations

import re
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from hashlib import sha256
from typing import TYPE_CHECKING, Annotated, TypeVar

import msgspec
import trio
from msgspec import UNSET
from msgspec.structs import replace

from .....executor.limits import WEIGHTS_HEADER_MAX_BYTES
from .....node.hub import FileStart, HttpHub, HubGated, hub_client
from .....protocol.bounded_dict import BoundedDict
from .....protocol.errors import LocalError
from .....protocol.hub import PATH_PATTERN, HubFile
from .....protocol.limits import hosting as limits
from .....protocol.limits.data import FROZEN_KEPT_S, HUB_FILES_MAX, STORED_MAX_BYTES
from .....protocol.messages.hosting import HubModel, UploadedModel
from .....protocol.ports.hub import HubFailed, HubUnavailable
from .....scheduler.data.service import DataService
from ...gguf.folder import CONFIG_FILES, GENERATION_CONFIG
from ...gguf.published import select_files, select_projector

if TYPE_CHECKING:
    import httpx2

T = TypeVar("T", bound=msgspec.Struct)
_WEIGHTS = "model.safetensors"
_CONFIG_MAX_BYTES = 1024**2
_LISTING_MAX_BYTES = 1024**2
_BRANCHES_MAX = 256
_UNQUANTISED_FIX = "name the original repository, with safetensors weights, or GGUF files as hf.co/OWNER/REPO:TAG"


class Repository(msgspec.Struct, frozen=True, omit_defaults=True):
    """A model at one commit of one hub, or one that a buyer uploads. Its encoding is part of the names in the cache."""

    hub: str
    name: str
    commit: str
    gated: bool
    config: bytes
    shards: tuple[tuple[str, bytes, int], ...]  # the path, SHA-256 and size of each safetensors or GGUF file
    has_projector: bool = False  # whether the last of them is a vision projector
    uploader: bytes = b""
    uploaded: UploadedModel | None = None  # the files that take the place of `config` and `shards`

    @property
    def files(self) -> tuple[HubFile, ...]:
        """The shards, under the names by which trainings cache them."""
        return tuple(
            HubFile(
                repository=self.name,
                revision=self.commit,
                path=path,
                sha256=digest,
                size=size,
                tensors=(),
                gated=self.gated or UNSET,
            )
            for path, digest, size in self.shards
        )

    @property
    def weight_bytes(self) -> int:
        if self.uploaded is not None:
            return sum(shard.size for shard in self.uploaded.shards)
        return sum(size for _, _, size in self.shards)

    @property
    def without_projector(self) -> Repository:
        return replace(self, shards=self.shards[:-1], has_projector=False) if self.has_projector else self


class Metadata(msgspec.Struct, frozen=True):
    """A repository's configuration files by path, and the header and size of each shard."""

    texts: dict[str, bytes]
    shards: tuple[tuple[bytes, int], ...]


class _ShardIndex(msgspec.Struct, frozen=True):
    weight_map: dict[str, str]


class _ListedFile(msgspec.Struct, frozen=True):
    rfilename: str


class _Listing(msgspec.Struct, frozen=True):
    sha: Annotated[str, msgspec.Meta(pattern=r"^[0-9a-f]{40}\Z")]
    siblings: list[_ListedFile]


def cache_name(*inputs: object) -> str:
    """Return the store's name for what is derived from `inputs`. It is no CID, so no peer can ask for it."""
    return "derived-" + sha256(msgspec.msgpack.encode(inputs)).hexdigest()


def mark_used(data: DataService, cid: str) -> None:
    """Cache a blob like a hub file: for FROZEN_KEPT_S, unless it is the least recently used when space runs out."""
    now_ms = data.wire.clock.unix_ms()
    data.store.keep(cid, now_ms)
    data.store.spare(cid, now_ms + round(1_000 * FROZEN_KEPT_S))


@dataclass(slots=True)
class Repositories:
    """Finds models on `hubs`. Its methods raise LocalError for an unsuitable repository, and HubFailed."""

    hubs: Sequence[HttpHub]
    data: DataService
    _branches: BoundedDict[tuple[str, str], tuple[float, str]] = field(
        default_factory=lambda: BoundedDict(_BRANCHES_MAX)
    )
    """When each repository's branch was resolved, and to which commit."""
    _lookups: trio.Semaphore = field(default_factory=lambda: trio.Semaphore(limits.LOOKUPS_MAX))

    async def find(self, model: HubModel, before_lookup: Callable[[], None]) -> Repository:
        """Return a model's repository. If a hub has to be asked, `before_lookup` is called first."""
        if not self.hubs:
            raise LocalError("the node uses no model hub", fix="ask its owner to run it without `--hub none`")
        branch = model.repository, model.revision
        commit = model.revision
        if (resolution := self._branches.get(branch)) and trio.current_time() < resolution[0] + limits.BRANCH_FRESH_S:
            commit = resolution[1]
        if repository := await self._cached(self._name_of(model, commit), Repository):
            return repository
        before_lookup()
        repository = await self._look_up(model)
        self._branches[branch] = trio.current_time(), repository.commit
        await self._cache(self._name_of(model, repository.commit), repository)
        return repository

    async def metadata(self, repository: Repository, read: Callable[[Repository], Awaitable[Metadata]]) -> Metadata:
        """Return all that the converter needs except the weights, from the cache or else with `read`."""
        name = cache_name("metadata", repository)
        if (metadata := await self._cached(name, Metadata)) is None:
            metadata = await read(repository)
            await self._cache(name, metadata)
        return metadata

    async def read_metadata(self, repository: Repository) -> Metadata:
        hub = next(hub for hub in self.hubs if hub.url == repository.hub)
        async with self._lookups, hub_client() as client:
            reader = _Reader(hub, client, repository.name, repository.commit, repository.gated)
            paths = (*CONFIG_FILES, GENERATION_CONFIG)
            texts = {path: text for path in paths if (text := await reader.text(path, limits.METADATA_MAX_BYTES))}
            shards = [(await reader.header(path), size) for path, _, size in repository.shards]
        return Metadata(texts, tuple(shards))

    def _name_of(self, model: HubModel, commit: str) -> str:
        """The name covers the owner's settings, so that the cache serves nothing that they no longer allow."""
        name = f"{model.repository}:{model.gguf}" if model.gguf else model.repository
        return cache_name("repository", [(hub.url, hub.has_token) for hub in self.hubs], name, commit)

    async def _look_up(self, model: HubModel) -> Repository:
        problem = f"the node's hub has no public model {model.repository} at revision {model.revision}"
        alternatives = "" if model.gguf else f", and {_UNQUANTISED_FIX}"
        failure: Exception = LocalError(problem, fix=f"check the spelling{alternatives}")
        async with self._lookups, hub_client() as client:
            for hub in self.hubs:
                with trio.move_on_after(limits.LOOKUP_TIMEOUT_S / len(self.hubs)) as timeout:
                    try:
                        reader = _Reader(hub, client, model.repository, model.revision)
                        if repository := await (reader.published(model.gguf) if model.gguf else reader.repository()):
                            return repository
                    except HubGated:
                        fix = "its owner needs access to the model, and `cyxnode up --gated-models`"
                        failure = LocalError(f"{model.repository} is gated, and the node cannot read it", fix=fix)
                    except HubFailed as error:
                        failure = error
                if timeout.cancelled_caught:
                    failure = HubUnavailable(f"timeout: {hub.url} does not respond")
        raise failure

    async def _cached(self, name: str, kind: type[T]) -> T | None:
        cid = self.data.store.resolve(name)
        if (encoded := await self.data.store.read(cid)) is None:
            return None
        mark_used(self.data, cid)
        return msgspec.msgpack.decode(encoded, type=kind)

    async def _cache(self, name: str, record: msgspec.Struct) -> None:
        async def pieces() -> AsyncIterator[bytes]:
            yield msgspec.msgpack.encode(record)

        mark_used(self.data, await self.data.store.put_named(name, pieces(), until_ms=0))


@dataclass(slots=True)
class _Reader:
    """Reads a limited amount of one repository."""

    hub: HttpHub
    client: httpx2.AsyncClient
    name: str
    revision: str
    gated: bool = False
    remaining_bytes: int = limits.METADATA_MAX_BYTES

    async def repository(self) -> Repository | None:
        config = await self._probe("config.json")
        if config is None:
            return None
        if not re.fullmatch(r"[0-9a-f]{40}", config.commit):
            raise HubFailed(f"{self.hub.url} names no commit for {self.name}")
        self.revision = config.commit
        config_text = await self.text("config.json", _CONFIG_MAX_BYTES)
        return await self._describe(config_text, await self._shard_paths())

    async def published(self, tag: str) -> Repository | None:
        """Return the repository with the GGUF files that a tag means, and their vision projector."""
        location = f"api/models/{self.name}/revision/{self.revision}"
        if (response := await self.hub.read_start(self.client, location, _LISTING_MAX_BYTES, gated=False)) is None:
            return None
        try:
            listing = msgspec.json.decode(response.data, type=_Listing)
        except (msgspec.DecodeError, RecursionError, UnicodeDecodeError):
            raise HubFailed(f"{self.hub.url} sends no readable list of the files of {self.name}") from None
        self.revision = listing.sha
        listed_paths = [file.rfilename for file in listing.siblings]
        paths = select_files(self.name, listed_paths, tag)
        await self._probe(paths[0])
        config_text = await self.text("config.json", _CONFIG_MAX_BYTES) if self.gated else b""
        if self.gated and not config_text:
            problem = f"{self.name} is gated, and has no config.json by which a buyer could prove its access"
            raise LocalError(problem, fix="choose another repository, or ask the node's owner to add the model")
        if projector := select_projector(listed_paths, paths[0]):
            with suppress(LocalError):  # The model can still serve text.
                return replace(await self._describe(config_text, (*paths, projector)), has_projector=True)
        return await self._describe(config_text, paths)

    async def _probe(self, path: str) -> FileStart | None:
        """Return a file's metadata, and find out whether the repository is gated."""
        try:
            return await self._read(path, 0)
        except HubGated:
            self.gated = True
            return await self._read(path, 0)

    async def _describe(self, config_text: bytes, paths: Sequence[str]) -> Repository:
        shards = []
        for path in paths:
            shard = await self._read(path, 0)
            if shard is None or not shard.sha256 or not 0 < shard.size <= STORED_MAX_BYTES:
                raise LocalError(f"{self.name} has no {path} with a SHA-256 and a size", fix=_UNQUANTISED_FIX)
            shards.append((path, shard.sha256, shard.size))
        return Repository(self.hub.url, self.name, self.revision, self.gated, config_text, tuple(shards))

    async def text(self, path: str, max_bytes: int) -> bytes:
        """Return a whole file, or nothing if it is missing."""
        file = await self._read(path, max_bytes + 1)
        if file is not None and len(file.data) > max_bytes:
            raise LocalError(f"{self.name}/{path} has more than {max_bytes} bytes", fix="use another model")
        return file.data if file is not None else b""

    async def header(self, path: str) -> bytes:
        start = await self._read(path, 8)
        length = int.from_bytes(start.data, "little") if start is not None else 0
        if not 0 < length <= WEIGHTS_HEADER_MAX_BYTES or (header := await self._read(path, 8 + length)) is None:
            raise LocalError(f"{self.name}/{path} is not a safetensors file", fix="choose another revision")
        return header.data

    async def _shard_paths(self) -> list[str]:
        if await self._read(_WEIGHTS, 0) is not None:
            return [_WEIGHTS]
        index = await self.text(f"{_WEIGHTS}.index.json", WEIGHTS_HEADER_MAX_BYTES)
        try:
            paths = sorted(set(msgspec.json.decode(index, type=_ShardIndex).weight_map.values()))
        except (msgspec.DecodeError, RecursionError, UnicodeDecodeError):
            paths = []
        if not 0 < len(paths) <= HUB_FILES_MAX or not all(re.match(PATH_PATTERN, path) for path in paths):
            raise LocalError(f"{self.name} has neither {_WEIGHTS} nor a valid index of shards", fix=_UNQUANTISED_FIX)
        return paths

    async def _read(self, path: str, count: int) -> FileStart | None:
        location = f"{self.name}/resolve/{self.revision}/{path}"
        file = await self.hub.read_start(self.client, location, min(count, self.remaining_bytes + 1), gated=self.gated)
        self.remaining_bytes -= len(file.data) if file is not None else 0
        if self.remaining_bytes < 0:
            problem = f"the metadata of {self.name} has more than {limits.METADATA_MAX_BYTES} bytes"
            raise LocalError(problem, fix="use another model")
        return file
