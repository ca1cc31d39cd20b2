"""Keeps the responses that evaluations have paid for, so that no later one buys them again.

A response is found by its content: the model's weights and revision, the task, and the API key that paid. It is used
only while its node is one that the evaluation could ask. So `--node` gets a second opinion, and the responses of a
member who was removed no longer count.

Each batch is one file, such as `responses/eval-7.MODEL.0`, which `job delete eval-7` removes.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from hashlib import sha256
from pathlib import Path

import msgspec

from .....client.requester.locations import RESPONSES_FOLDER
from .....common.files import write_atomically
from .....protocol.envelope import codec
from .....protocol.inference import InferTask
from .....protocol.units import NodeId
from ...router.providers import HostedModel

STORED_MAX_BYTES = 256 * 1024**2  # Beyond this, the oldest responses of an identity are deleted.


@dataclass(frozen=True, slots=True)
class Response:
    """A model's text for one task. A prompt that `is_too_long` for the context has none, and was free."""

    text: str
    is_cut_off: bool = False
    is_too_long: bool = False


class _Batch(msgspec.Struct, frozen=True):
    node: bytes
    responses: dict[bytes, Response]  # by `task_key`


def task_key(task: InferTask) -> bytes:
    return sha256(codec.encode(task)).digest()


def model_key(model: HostedModel, payer: str, served_id: bytes) -> str:
    """Identify a model for one payer. `served_id` is a node's id for it, if its revision is a branch that may move."""
    identity = codec.encode(model.source) + repr((payer, served_id)).encode()
    return sha256(identity).hexdigest()[:32]


class ResponseStore:
    """An identity's stored responses, to which the evaluation `job` adds."""

    def __init__(self, identity: Path, job: str) -> None:
        self._folder = identity / RESPONSES_FOLDER
        self._job = job
        self.batch_count = 0

    def add(self, model: str, node: NodeId, responses: dict[bytes, Response]) -> None:
        """Store a batch durably. Raises OSError."""
        self._folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        path = self._folder / f"{self._job}.{model}.{self.batch_count}"
        write_atomically(path, msgspec.msgpack.encode(_Batch(node, responses)), mode=0o600)
        self.batch_count += 1

    def find(self, model: str, admits: Callable[[NodeId], bool]) -> Iterator[tuple[str, dict[bytes, Response]]]:
        """Yield other jobs' batches for a model, the newest first, each after the name of its job."""
        for _, _, path in _newest_first(list(self._folder.glob(f"[!.]*.{model}.*"))):
            job = path.name.partition(".")[0]
            try:
                batch = msgspec.msgpack.decode(path.read_bytes(), type=_Batch)
            except (OSError, ValueError):  # The responses of a damaged file are bought again.
                continue
            if job != self._job and admits(NodeId(batch.node)):
                yield job, batch.responses

    def prune(self) -> None:
        """Delete the oldest batches that exceed STORED_MAX_BYTES."""
        total_bytes = 0
        for _, size, path in _newest_first(list(self._folder.glob("*"))):
            total_bytes += size
            if total_bytes > STORED_MAX_BYTES:
                with suppress(OSError):  # The next evaluation tries again.
                    path.unlink()


def _newest_first(paths: Sequence[Path]) -> list[tuple[int, int, Path]]:
    """Return the time, the size and the path of each file."""
    files = []
    for path in paths:
        with suppress(FileNotFoundError):  # Another process has just deleted it.
            status = path.stat()
            files.append((status.st_mtime_ns, status.st_size, path))
    return sorted(files, reverse=True)
