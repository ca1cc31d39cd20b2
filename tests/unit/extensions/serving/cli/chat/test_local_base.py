"""A base model in a local folder is offered to nodes only as `finetune` has recorded it."""

import os

import msgspec
import pytest

from cyxnode.extensions.serving.buyer.chat.adapter_folder import read_adapter
from cyxnode.prepare.finetuning.base_files import describe_file
from cyxnode.protocol.envelope import codec
from cyxnode.protocol.errors import LocalError, RemoteError
from cyxnode.protocol.messages.hosting import HubModel
from support.serving.scripted_hosts import save_adapter

NAMES = ("config.json", "tokenizer.json", "model.safetensors")


@pytest.fixture
def base(tmp_path):
    (tmp_path / "base").mkdir()
    for name in (*NAMES, "notes.txt"):
        (tmp_path / "base" / name).write_text(f"the content of {name}")
    return tmp_path / "base"


@pytest.fixture
def adapter(tmp_path, base):
    folder = save_adapter(tmp_path / "adapter", base_model_name_or_path=str(base))
    (folder / "base_files.json").write_bytes(msgspec.json.encode({name: describe_file(base / name) for name in NAMES}))
    return folder


def test_a_node_learns_neither_the_folder_nor_its_other_files(adapter, base):
    model = read_adapter(adapter, "mine")
    assert set(model.base_paths.values()) == {base / name for name in NAMES}
    assert (set(model.source.uploaded.texts), len(model.source.uploaded.shards)) == (set(NAMES[:2]), 1)
    assert base.parent.name.encode() not in codec.encode(model.source)


def test_a_moved_folder_is_named_and_works_at_its_new_place(command, adapter, base, tmp_path):
    source = read_adapter(adapter, "mine").source
    moved = base.rename(tmp_path / "moved")
    result = command("chat", "--model", str(adapter))
    assert result.code == 2 and f"{base}, does not exist" in result.err and "base_model_name_or_path" in result.err
    os.utime(moved / "model.safetensors", (0, 0))
    save_adapter(adapter, base_model_name_or_path=str(moved))
    assert read_adapter(adapter, "mine").source == source


@pytest.mark.parametrize("name", NAMES)
@pytest.mark.parametrize("change", [str.upper, str.split, None])
def test_a_changed_file_is_named(adapter, base, name, change):
    path = base / name
    if change is None:
        path.unlink()
    else:
        path.write_text("".join(change(path.read_text())))
        os.utime(path, (0, 0))
    with pytest.raises(LocalError, match=f"{path} .* has changed since the training"):
        read_adapter(adapter, "mine")


def test_a_folder_that_an_adapter_only_names_is_not_read(adapter):
    with pytest.raises(LocalError, match="nor a folder that `finetune` has recorded"):
        read_adapter(adapter, "of an added key", allows_local_base=False)
    (adapter / "base_files.json").unlink()
    with pytest.raises(LocalError, match="nor a folder that `finetune` has recorded"):
        read_adapter(adapter, "of a stranger")


@pytest.mark.parametrize("name", ["../base/notes.txt", "/etc/hostname", "notes.txt", "", "a\0.safetensors"])
def test_a_record_names_only_files_of_a_model(adapter, base, name):
    (adapter / "base_files.json").write_bytes(msgspec.json.encode({name: describe_file(base / "notes.txt")}))
    with pytest.raises(LocalError, match=r"base_files\.json is invalid"):
        read_adapter(adapter, "mine")


def test_a_node_accepts_no_other_file_name(adapter):
    encoded = codec.encode(read_adapter(adapter, "mine").source)
    assert codec.decode(encoded, HubModel, max_bytes=len(encoded)).uploaded
    with pytest.raises(RemoteError):
        codec.decode(encoded.replace(b"config.json", b"../../a.txt"), HubModel, max_bytes=len(encoded))
