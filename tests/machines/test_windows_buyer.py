"""A Windows buyer under Wine, with a Linux founder and provider. Its output is redirected, and so in code page 1252."""

import json
import shutil

import pytest

from machines.debian_root import on_host
from machines.hosts import UP, Host, run, write_job
from machines.wine import USER_FOLDER, install_cyxnode, wine_server, with_wine
from support.models.tiny_model import save_tiny_model

WORK_FOLDER = f"{USER_FOLDER}/work"
FILES = on_host(WORK_FOLDER)


@pytest.fixture(scope="module")
def cyxnode(world, tmp_path_factory):
    """Yield a function that runs cyxnode.exe in a home that has joined the network."""

    def run_on_windows(arguments: str) -> str:
        command = with_wine("wine", "../.venv/Scripts/cyxnode.exe", *arguments.split(), folder=WORK_FOLDER)
        return run(world.command("laptop", *command), encoding="cp1252")

    install_cyxnode()
    shutil.rmtree(FILES, ignore_errors=True)
    FILES.mkdir()
    write_job(FILES)
    world.public("founder", "11.0.0.10")
    world.home("laptop", "11.0.0.20", "192.168.1")
    founder = Host(world, "founder", tmp_path_factory.mktemp("hosts"))
    with (
        founder.running("network create --name friends", until="Jobs start"),
        founder.running(UP, until="dashboard http"),
        wine_server(world.command("laptop")),
    ):
        shutil.copy(founder.invite, FILES)
        run_on_windows("network join friends.invite")
        yield run_on_windows


def test_the_buyer_sees_the_provider(cyxnode):
    assert "1 online" in cyxnode("network status")


def test_a_training_job_delivers_weights_and_readable_output(cyxnode):
    output = cyxnode("submit train job.py --output result")
    assert list((FILES / "result").glob("*.safetensors"))
    assert "\\u2" not in output + cyxnode("job list")


def test_a_detached_job_is_fetched_later(cyxnode):
    job = json.loads(cyxnode("submit train job.py --detach --json").splitlines()[-1])["job_id"]
    cyxnode("queue")
    assert ".safetensors" in cyxnode(f"job result {job}")


def test_fine_tuning_delivers_an_adapter(cyxnode):
    save_tiny_model(FILES / "model")
    cyxnode("finetune ./model ../clone/examples/chats.jsonl --max-steps 3 --output adapter")
    assert (FILES / "adapter" / "adapter_model.safetensors").exists()
