"""A node with --gated-models follows its operator's token, with the real renewal of `huggingface_hub`."""

import hashlib
import logging
import sys
import threading
import time

import pytest
import trio
from huggingface_hub import constants
from huggingface_hub.utils import _auth
from structlog.testing import capture_logs

from cyxnode.node import hub_token
from cyxnode.node.hub import allowed_hubs, hub_client
from cyxnode.protocol.hub import HubFile
from cyxnode.protocol.ports.hub import HubFailed
from support.hubs.hub_server import COMMIT, serving

DATA = b"weights"
FILE = HubFile(
    repository="me/model", revision=COMMIT, path="model.safetensors", sha256=hashlib.sha256(DATA).digest(),
    size=len(DATA), tensors=(), gated=True,
)  # fmt: skip
FIRST = "hf_oauth_first"
SECOND = "hf_oauth_second"
REFRESH = "secret-refresh-token"


@pytest.fixture
def hub(tmp_path, monkeypatch):
    """Serve a gated model, and log in with a token that has expired and can be renewed."""
    (tmp_path / "me/model").mkdir(parents=True)
    (tmp_path / "me/model/model.safetensors").write_bytes(DATA)
    (tmp_path / "token").write_text(FIRST)
    stored = f"[me]\nhf_token = {FIRST}\nrefresh_token = {REFRESH}\nexpires_at = {int(time.time()) - 1}\n"
    (tmp_path / "stored_tokens").write_text(stored)
    with serving(tmp_path) as server:
        server.gated["me/model"] = server.renewals[REFRESH] = SECOND
        server.expired_tokens.add(FIRST)
        for name in "HF_TOKEN", "HUGGING_FACE_HUB_TOKEN":
            monkeypatch.delenv(name, raising=False)
        monkeypatch.setenv("HF_ENDPOINT", server.url)
        monkeypatch.setenv("HF_TOKEN_PATH", str(tmp_path / "token"))
        monkeypatch.setattr(constants, "ENDPOINT", server.url)
        monkeypatch.setattr(constants, "HF_HUB_OFFLINE", False)
        monkeypatch.setattr(constants, "HF_TOKEN_PATH", str(tmp_path / "token"))
        monkeypatch.setattr(constants, "HF_STORED_TOKENS_PATH", str(tmp_path / "stored_tokens"))
        monkeypatch.setattr(_auth, "_OAUTH_REFRESH_CACHE", None)
        monkeypatch.setattr(_auth, "_OAUTH_REFRESH_WARNED", False)
        monkeypatch.setattr(_auth.logger, "filters", [])
        yield server
        server.may_renew.set()


async def download(client):
    return b"".join([chunk async for chunk in client.download(FILE)])


async def test_an_expired_token_is_renewed_once_for_parallel_downloads(hub, tmp_path):
    (client,) = allowed_hubs((), gated=True)
    assert hub.renewals, "the start of a node does not wait for the hub"
    async with trio.open_nursery() as nursery:
        for _ in range(3):
            nursery.start_soon(download, client)
    assert (tmp_path / "token").read_text() == SECOND
    assert sum(request.get("authorization") == f"Bearer {SECOND}" for request in hub.requests) == 3


async def test_a_failed_renewal_says_what_to_do_and_logs_no_token(hub, monkeypatch, caplog):
    caplog.set_level(logging.ERROR, "huggingface_hub")  # as in a node that has fetched a GGUF model
    caplog.set_level(logging.NOTSET, _auth.logger.name)
    hub.renewals.clear()
    library_records = []
    handler = logging.Handler()
    handler.emit = library_records.append
    monkeypatch.setattr(_auth.logger, "handlers", [handler])
    (client,) = allowed_hubs((), gated=True)
    with capture_logs() as logs:
        with pytest.raises(HubFailed, match=r"expired or was revoked.*hf auth login") as failure:
            await download(client)
        async with hub_client() as http:
            with pytest.raises(HubFailed, match="expired or was revoked"):
                await client.read_start(http, f"me/model/resolve/main/{FILE.path}", 0, gated=True)
    assert [entry["event"] for entry in logs] == ["the Hugging Face token was not renewed"]
    output = f"{logs} {failure.value} {[record.getMessage() for record in library_records]}"
    assert FIRST not in output and REFRESH not in output


async def test_a_renewal_that_hangs_blocks_neither_other_tasks_nor_a_cancellation(hub, monkeypatch):
    hub.may_renew.clear()
    is_renewing = trio.Event()
    refresh = _auth.refresh_access_token

    def announce_and_refresh(token):
        trio.from_thread.run_sync(is_renewing.set, trio_token=trio_token)
        return refresh(token)

    trio_token = trio.lowlevel.current_trio_token()
    monkeypatch.setattr(_auth, "refresh_access_token", announce_and_refresh)
    (client,) = allowed_hubs((), gated=True)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(download, client)
        await is_renewing.wait()
        nursery.cancel_scope.cancel()
    hub.may_renew.set()
    assert await download(client) == DATA


async def test_a_token_is_not_taken_for_gone_while_a_renewal_rewrites_its_file(tmp_path, monkeypatch):
    path, is_emptied, may_write = tmp_path / "token", threading.Event(), threading.Event()

    def renew(_):
        path.write_text("")
        is_emptied.set()
        may_write.wait()
        path.write_text(SECOND)

    def read_and_let_write(path):
        text = read(path)
        may_write.set()
        return text

    read = hub_token._read
    monkeypatch.setattr(hub_token, "_renew", renew)
    monkeypatch.setattr(hub_token, "_read", read_and_let_write)
    token = hub_token.HubToken(path)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(token.renewed)
        await trio.to_thread.run_sync(is_emptied.wait)
        assert await token.current() == SECOND


async def test_without_the_library_a_node_warns_and_follows_logins_and_logouts(hub, tmp_path, monkeypatch):
    monkeypatch.setitem(sys.modules, "huggingface_hub", None)
    with capture_logs() as logs:
        (client,) = allowed_hubs((), gated=True)
    assert "cannot renew it" in logs[0]["event"] and "finetune" in logs[0]["fix"]
    with pytest.raises(HubFailed, match="install the extra finetune"):
        await download(client)
    (tmp_path / "token").write_text(f"{SECOND}\n")
    assert await download(client) == DATA
    (tmp_path / "token").write_text("a secret\nin two lines")
    with pytest.raises(HubFailed, match="no longer has a Hugging Face token"):
        await download(client)
    (tmp_path / "token").unlink()
    with pytest.raises(HubFailed, match="no longer has a Hugging Face token"):
        await download(client)


@pytest.mark.parametrize("variable", ["HF_TOKEN", "HUGGING_FACE_HUB_TOKEN"])
async def test_a_variable_overrides_the_file_and_is_not_renewed(hub, variable, monkeypatch):
    monkeypatch.setenv(variable, FIRST)
    with pytest.raises(HubFailed, match="set HF_TOKEN to a valid token, and restart"):
        await download(allowed_hubs((), gated=True)[0])
    assert hub.renewals


async def test_a_library_that_raises_is_a_failed_renewal(hub, monkeypatch):
    def fail():
        raise ValueError(FIRST)

    monkeypatch.setattr(_auth, "_get_token_from_file_refreshed", fail)
    with capture_logs() as logs, pytest.raises(HubFailed, match="expired or was revoked"):
        await download(allowed_hubs((), gated=True)[0])
    assert logs[0]["cause"] == "ValueError" and FIRST not in str(logs)
