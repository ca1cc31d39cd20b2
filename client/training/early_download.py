"""Lets a group's provider download and load a fine-tuning's base model while the buyer captures the job."""

from __future__ import annotations

import os
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager

import msgspec
import structlog
import trio

from ...prepare.spec import FinetuneSpec
from ...protocol.errors import CyxError
from ...protocol.messages.hosting import DownloadHint
from ...scheduler.buyer.download_hint import send_download_hint
from ...scheduler.buyer.terms import JobTerms
from ...scheduler.contract.watcher import NO_JOB
from ...scheduler.wire.supervision import plain_nursery, supervised
from ..account import Account
from ..loop import call, keep_open, share
from ..network.outage import joined_policy
from ..requester.session import open_session

log = structlog.get_logger()


def hint_for(spec: FinetuneSpec) -> DownloadHint | None:
    """Return the hint for a fine-tuning, or None unless its settings alone say which weights the hub provides."""
    model = spec.model or ""
    if spec.upload_base or os.path.exists(model) or (spec.adapter and not spec.revision):
        return None
    try:
        return msgspec.convert({"repository": model, "revision": spec.revision or "main"}, DownloadHint)
    except msgspec.ValidationError:  # It is a path, or a revision such as refs/pr/1.
        return None


@contextmanager
def hinting_download(account: Account, spec: FinetuneSpec) -> Iterator[None]:
    """Send the hint in the background if the network is a group. Leaving the context cancels the attempt."""
    if (hint := hint_for(spec)) is None or not joined_policy(account.profile.home, account.profile.rpc).is_group:
        yield
        return
    background_task = call(keep_open, _sending(account, hint, spec.terms()))
    try:
        yield
    finally:
        call(background_task.close)


@asynccontextmanager
async def _sending(account: Account, hint: DownloadHint, terms: JobTerms) -> AsyncIterator[None]:
    async with plain_nursery() as nursery:
        nursery.start_soon(supervised, NO_JOB, _connect_and_send, account, hint, terms)
        yield
        nursery.cancel_scope.cancel()


async def _connect_and_send(account: Account, hint: DownloadHint, terms: JobTerms) -> None:
    try:
        session = await share(account.folder.absolute(), lambda: open_session(account))
        try:
            await send_download_hint(session.value.service, hint, terms)
        finally:
            with trio.CancelScope(shield=True):
                await session.close()
    except CyxError as error:  # The job reports whatever also affects it.
        log.info("download hint not sent", cause=str(error))
