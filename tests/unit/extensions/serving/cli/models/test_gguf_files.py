"""`cyxnode models add` with shards and vision projectors, which the real llama.cpp then loads in its sandbox."""

import json
from hashlib import sha256
from io import BytesIO
from pathlib import Path

import PIL.Image
import pytest
import trio

pytest.importorskip("xllamacpp")

from cyxnode.extensions.serving.gguf.location import gguf_file
from cyxnode.extensions.serving.models import gguf_files
from cyxnode.extensions.serving.models.kinds.llama import LlamaSource
from cyxnode.extensions.serving.models.record import find_registered, read_registry
from cyxnode.protocol.errors import ExecutionFailed
from cyxnode.protocol.inference import Image, InferTask, Turn
from support.harness.command_line import refused
from support.hubs.hub_server import serving, use_hub
from support.models.byte_gguf import WIDTH, byte_model, respond
from support.models.gguf_parts import split_gguf, write_projector
from support.models.small_model import EMBEDDER, small_gguf

TASK = InferTask(prompts=("Hi",), num_predict=8)


@pytest.fixture
def whole(tmp_path):
    return Path(byte_model(tmp_path).path)


@pytest.fixture
def add(command):
    return lambda name, *arguments: command("models", "add", name, "--json", "--from", *map(str, arguments))


def registered(home, name):
    return find_registered(read_registry([home / "models"])[0], name)


async def responses(model, *tasks):
    loaded = await LlamaSource().load(model)
    try:
        assert loaded.placement.verifiable
        return [await respond(loaded, task) for task in tasks]
    finally:
        await loaded.free()


def task_with_image(colour):
    file = BytesIO()
    PIL.Image.new("RGB", (32, 32), colour).save(file, "PNG")
    return TASK.with_dialogue((Turn("user", "What is this?", images=(Image("image/png", file.getvalue()),)),))


def test_a_single_file_has_its_own_hash_and_a_record_without_new_fields(add, home, whole):
    assert json.loads(add("whole", whole, "--skip-test").out)["digest"] == sha256(whole.read_bytes()).hexdigest()
    (record,) = (home / "models").iterdir()
    assert not {"shards", "projector"} & json.loads(record.read_text()).keys()


@pytest.mark.slow
def test_shards_from_the_hub_respond_like_the_whole_file(add, home, whole, tmp_path, monkeypatch):
    shards = split_gguf(whole, tmp_path / "hub/me/split", 5)
    write_projector(tmp_path / "hub/me/split/mmproj.gguf", WIDTH)
    with serving(tmp_path / "hub") as server:
        server.lists_files = True
        use_hub(server, monkeypatch)
        result = add("split", f"me/split/{shards[1].name}", "--mmproj", "me/split/mmproj.gguf")
        notes = []
        assert gguf_file("hf.co/me/split", tmp_path, notes.append).name == shards[0].name
        assert "--mmproj me/split/mmproj.gguf" in notes[0]
        refused(add("other", whole, "--mmproj", "me/split/none.gguf"), "mmproj", "has no none.gguf")
    assert result.code == 0, result.err
    assert json.loads(result.out)["said"] == json.loads(add("whole", whole).out)["said"] != ""
    paths = registered(home, "split").gguf_paths
    assert [path.name for path in paths] == [path.name for path in shards] and paths[0].is_symlink()


@pytest.mark.slow
def test_a_moved_home_reads_images_and_notices_a_change_in_any_file(add, home, whole, tmp_path_factory):
    shards = split_gguf(whole, home / "files", 5)
    projector = write_projector(home / "files/mmproj.gguf", WIDTH)
    assert add("vision", shards[0], "--mmproj", projector, "--skip-test").code == 0
    model = registered(home.rename(tmp_path_factory.mktemp("moved") / "home"), "vision")
    red, blue, red_again = trio.run(responses, model, *map(task_with_image, ("red", "blue", "red")))
    assert red.tokens == red_again.tokens != blue.tokens
    assert len(model.files) == 4
    for path in model.files:
        content = path.read_bytes()
        path.write_bytes(content[:-4] + b"1234")
        with pytest.raises(ExecutionFailed, match="does not match"):
            trio.run(responses, model)
        path.write_bytes(content)


def test_missing_renamed_and_swapped_shards_are_named(add, whole, tmp_path, monkeypatch):
    first, second, third = split_gguf(whole, tmp_path, 5)
    second.write_bytes(third.read_bytes())
    refused(add("m", first), "from", f"{second} contains shard 3 of 3")
    renamed = second.rename(tmp_path / "renamed.gguf")
    refused(add("m", first), "from", f"{second} is missing")
    refused(add("m", renamed), "from", "NAME-00001-of-00003.gguf")
    monkeypatch.setattr(gguf_files, "GGUF_SHARDS_MAX", 2)
    refused(add("m", first), "from", "at most 2")


@pytest.mark.slow
def test_a_wrong_projector_is_refused(add, home, whole, tmp_path):
    projector = write_projector(tmp_path / "mmproj.gguf", 2 * WIDTH)
    refused(add("m", projector), "from", "--mmproj")
    refused(add("m", whole, "--mmproj", whole), "mmproj", "is not a vision projector")
    refused(add("m", whole, "--mmproj", tmp_path), "mmproj", "is not a file")
    mismatch = add("m", whole, "--mmproj", projector)
    assert mismatch.code and "mismatch between text model" in mismatch.err
    refused(add("m", small_gguf("F16", EMBEDDER), "--mmproj", projector), "mmproj", "embedding model")
    assert read_registry([home / "models"]) == ((), ())
