"""The fine-tuned models that an API key can name in a request. A name is never taken for a path."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path

import trio

from ...client.cache import Cache
from ...client.limits import ADAPTER_STORED_S, HOSTED_MODELS_MAX, JOB_PREFIX_MIN_CHARS
from ...client.record.lineage import start_of
from ...client.requester.session import JobSession
from ...extensions.serving.buyer.chat.adapter_folder import read_adapter
from ...extensions.serving.buyer.chat.job_adapter import AdapterName, find_adapter_job, job_adapter, with_origin
from ...extensions.serving.buyer.chat.naming import private_model, published_id
from ...extensions.serving.router.hosts import Hosts
from ...extensions.serving.router.providers import HostedModel
from ...prepare.spec import FinetuneSpec
from ...protocol.errors import LocalError, TransientError
from ...scheduler.buyer.auction.sellers import ANYBODY
from ...scheduler.buyer.log.job_log import JobLog
from ...scheduler.buyer.named_nodes import find_named_nodes
from ..files.files import File
from ..refusals import Refused
from .adapters import PREFIX, adapter_file_ids, find_adapter, model_name, runs_of_model, unpack_adapter
from .catalogue import Catalogue
from .stored import KeyRuns
from .training import KeyRun, Training

START_SUFFIX = ":start"  # after a run's id, the adapter that the run has continued
JOB_FETCH_WAIT_S = 30.0  # how long a request waits for the adapter of a detached job; the download then goes on


@dataclass(frozen=True, slots=True)
class StoredAdapters:
    """The adapters that were read into the blob store, by file or by job and step."""

    cache: Cache[str, HostedModel] = field(default_factory=lambda: Cache(HOSTED_MODELS_MAX, ADAPTER_STORED_S / 2))
    lock: trio.Lock = field(default_factory=trio.Lock)  # One file is in memory at a time.


@dataclass(frozen=True, slots=True)
class KeyModels:
    """The adapters of one key's runs. The owner's key also reaches the other jobs of the gateway's identity."""

    runs: KeyRuns
    session: JobSession
    hosts: Hosts
    stored: StoredAdapters

    def names(self) -> dict[str, HostedModel | None]:
        """Return the `ft:` names of the key's adapters and checkpoints, each with its model if that has been read."""
        file_ids = {
            name: file_id for run in self.runs.records.all("ftjob-*") for name, file_id in adapter_file_ids(run).items()
        }
        existing_ids = {file.id for file in self.runs.files.records.all()} if file_ids else set()
        return {name: self.stored.cache.get(file_id) for name, file_id in file_ids.items() if file_id in existing_ids}

    async def find(self, text: str, *, may_be_public: bool = True) -> HostedModel | str | None:
        """Return the key's model of this name, or None. Raises LocalError if it exists but cannot be served.

        If the owner has also added a public model under that name and it `may_be_public`, the result is its id.
        """
        if text.endswith(START_SUFFIX) and (start := await self._start_of(text)) is not None:
            return start
        name = AdapterName.parse(text)
        is_owner = self.runs.key.sees_all
        home = self.session.folder.parent
        runs = self._runs_named(name.source)
        try:
            job_log = find_adapter_job(self.session.job_index, name) if is_owner and not runs else None
        except LocalError:  # Several jobs have the name, or it is that of a job's base.
            if (model_id := published_id(home, text)) is None:
                raise
            return model_id
        if not runs and job_log is None:
            return private_model(home, text) if is_owner and text.startswith(PREFIX) else None
        if is_owner and may_be_public and (model_id := published_id(home, text)) is not None:
            return model_id
        if job_log is not None:
            return await self._of_job(job_log, name)
        if len(runs) > 1:
            fix = f"give a model name such as {model_name(runs[0].stored)}"
            raise LocalError(f"{name.source[:96]!r} matches {len(runs)} runs", field="model", fix=fix)
        (run,) = runs
        if is_owner and name.source == text:
            for merged_name in filter(None, (run.stored.merged_model, model_name(run.stored))):
                if (merged := private_model(home, merged_name)) is not None:
                    return await self._of_merged(run, name, merged)
            if may_be_public and run.stored.merged_model and (model_id := published_id(home, run.stored.merged_model)):
                return model_id
        return await self._of_run(run, name)

    async def _of_merged(self, run: KeyRun, name: AdapterName, merged: HostedModel) -> HostedModel:
        """Return a run's private model. While its home's nodes are off, other nodes may serve its adapter."""
        presence = self.session.service.presence
        if merged.only.isdisjoint(presence.alive()):
            await self.hosts.refresh()
        if merged.only.isdisjoint(presence.alive()):
            with suppress(LocalError):  # The request then says that a node of the home has to run.
                adapter = await self._of_run(run, name)
                # A survey is only a sample. Searching for nodes that are off is slow, so it is skipped once another
                # node has served the adapter.
                if not self.hosts.known(adapter, ANYBODY).nodes:
                    await find_named_nodes(presence, merged.only)
                if merged.only.isdisjoint(presence.alive()):
                    return adapter
        return replace(merged, name=name.text)

    async def _of_run(self, run: KeyRun, name: AdapterName) -> HostedModel:
        file_ids = adapter_file_ids(run.stored)
        file_id = (
            next(iter(file_ids.values()), None) if name.is_base else file_ids.get(model_name(run.stored, name.step))
        )
        if file_id is None:
            missing = "adapter" if name.step is None else f"checkpoint of step {name.step}"
            problem = f"{run.id} is {run.summary.view.label}, and has no {missing}"
            raise Refused(404, problem, field="model", fix="see GET /v1/models")
        file = find_adapter(self.runs, file_id, "model")
        key = f"{file.id}:base" if name.is_base else file.id  # An NF4 base has weights of its own to store.
        return await self._stored(key, run, partial(self._read, file), name)

    def _read(self, file: File) -> HostedModel:
        try:
            return self._read_folder(unpack_adapter(file, self.runs.files, "model"), file.id)
        except LocalError as error:
            raise LocalError(self.runs.without_paths(error.message), field="model", fix=error.fix) from None

    def _read_folder(self, folder: Path, name: str) -> HostedModel:
        """Read an adapter. Only the owner's key reaches a base model in a folder of this machine."""
        return read_adapter(folder, name, allows_local_base=self.runs.key.sees_all)

    async def _of_job(self, job_log: JobLog, name: AdapterName) -> HostedModel:
        if job_log.is_deleted:  # Its adapter may still be cached.
            raise Refused(404, "its run was deleted", field="model", fix="see GET /v1/models")
        if name.is_base and not job_log.ended:  # A checkpoint names the base too, so it need not wait for the result.
            name = replace(name, step=min(self.session.checkpoints(job_log.name), default=None))
        key = f"{job_log.name}:{name.step}:{name.is_base}"
        if (adapter := self.stored.cache.get(key)) is None:
            with trio.move_on_after(JOB_FETCH_WAIT_S):
                adapter = await job_adapter(self.session, job_log, name)
            if adapter is None:
                raise TransientError(f"job {job_log.name} has not delivered this adapter yet")
            adapter = await self.hosts.store(adapter)
            self.stored.cache[key] = adapter
        return replace(adapter, name=name.text)

    def _runs_named(self, source: str) -> list[KeyRun]:
        """Return the key's fine-tunings with this id, name or `ft:` name, or with a job whose id begins like it."""
        if not self.runs.records.folder.exists():
            return []
        catalogue = Catalogue(self.session, self.runs)
        stored_runs = [run for run in runs_of_model(self.runs, source) if model_name(run) == source]
        stored_runs += self.runs.records.existing(source)
        entries = catalogue.entries_of_jobs(source).values() if len(source) >= JOB_PREFIX_MIN_CHARS else ()
        trainings = (
            *map(catalogue.run_of, stored_runs),
            *catalogue.key_runs(catalogue.ordered(name=source)),
            *map(catalogue.training, entries),
        )
        runs = {run.id: run for run in trainings if isinstance(run, KeyRun) and run.stored.kind == FinetuneSpec.kind}
        return list(runs.values())

    async def _start_of(self, text: str) -> HostedModel | None:
        """Return the adapter that a run has continued, from the copy in its record."""
        with suppress(Refused):
            training = Catalogue(self.session, self.runs).find(text.removesuffix(START_SUFFIX))
            if (folder := start_of(training.record)) is not None:
                read = partial(self._read_folder, folder, text)
                return await self._stored(text, training, read, AdapterName.parse(text))
        return None

    async def _stored(
        self, cache_key: str, training: Training, read: Callable[[], HostedModel], name: AdapterName
    ) -> HostedModel:
        if (adapter := self.stored.cache.get(cache_key)) is None:
            async with self.stored.lock:
                if (adapter := self.stored.cache.get(cache_key)) is None:
                    adapter = await self.hosts.store(name.select(await trio.to_thread.run_sync(read)))
                    adapter = with_origin(adapter, training.job_logs[-1] if training.job_logs else None)
                    self.stored.cache[cache_key] = adapter
        return replace(adapter, name=name.text)
