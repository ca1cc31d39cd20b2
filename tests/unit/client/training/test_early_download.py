"""A fine-tuning sends its download hint in the background, and neither waits for that nor fails with it."""

from contextlib import asynccontextmanager
from threading import Event
from types import SimpleNamespace

import pytest
import trio
from click.testing import CliRunner

from cyxnode.cli.submit.finetune import finetune
from cyxnode.cli.submit.train_options import TrainOptions
from cyxnode.client.account import find_account
from cyxnode.client.training import early_download
from cyxnode.client.training.early_download import hint_for, hinting_download
from cyxnode.prepare.spec import FinetuneSpec
from cyxnode.protocol.errors import TransientError
from cyxnode.protocol.messages.hosting import DownloadHint
from support.harness.patience import HANG_S


@pytest.mark.parametrize(
    ("settings", "revision"),
    [
        ({}, "main"),
        ({"revision": "v2"}, "v2"),
        ({"revision": "refs/pr/1"}, None),
        ({"upload_base": True}, None),
        ({"adapter": "folder"}, None),
        ({"model": "my/folder"}, None),
        ({"model": "~/model"}, None),
    ],
)
def test_only_weights_that_the_hub_provides_get_a_hint(settings, revision, tmp_path, monkeypatch):
    (tmp_path / "my/folder").mkdir(parents=True)
    monkeypatch.chdir(tmp_path)
    expected = revision and DownloadHint(repository="a/b", revision=revision)
    assert hint_for(FinetuneSpec(**{"model": "a/b", **settings})) == expected


@pytest.mark.parametrize("error", [None, TransientError("the chain is down"), OSError("a defect")])
def test_a_connection_that_hangs_or_fails_does_not_affect_the_job(error, tmp_path, monkeypatch):
    is_connecting = Event()

    @asynccontextmanager
    async def open_session(account):
        is_connecting.set()
        if error is not None:
            raise error
        yield await trio.sleep_forever()

    monkeypatch.setattr(early_download, "open_session", open_session)
    monkeypatch.setattr(early_download, "joined_policy", lambda *_: SimpleNamespace(is_group=True))
    with hinting_download(find_account(home=tmp_path), FinetuneSpec(model="a/b")):
        assert is_connecting.wait(HANG_S)


def test_a_home_without_a_group_does_not_connect(tmp_path, monkeypatch):
    monkeypatch.setattr(early_download, "call", None)
    with hinting_download(find_account(home=tmp_path), FinetuneSpec(model="a/b")):
        pass


@pytest.mark.slow
@pytest.mark.parametrize("flag", ["--detach", "--estimate", "--dry-run", "--pack=job", "--show"])
def test_the_command_sends_a_hint_only_if_it_submits_the_job(flag, tmp_path, monkeypatch):
    pytest.importorskip("peft")
    (tmp_path / "chats.jsonl").touch()
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(TrainOptions, "check_network", lambda options: options)
    specs = []
    monkeypatch.setattr(early_download, "hint_for", specs.append)
    monkeypatch.setattr("cyxnode.client.training.captures.reuse.inputs_of", lambda spec: None)  # No hub is asked.
    monkeypatch.setattr("cyxnode.prepare.finetuning.lora.lora_data", lambda *_, **__: 1 / 0)
    result = CliRunner().invoke(finetune, ["a/b", "chats.jsonl", "--home", str(tmp_path), flag])
    assert isinstance(result.exception, ZeroDivisionError)
    assert len(specs) == (flag == "--detach")
