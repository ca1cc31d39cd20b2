"""Tests runs over HTTP with a real gateway, capture process and node, and a model hub on loopback."""

import gzip
import hashlib
import json
import math
import shutil
from io import BytesIO
from zipfile import ZipFile

import httpx
import pytest

import cyxnode
from support.harness.patience import HANG_S
from support.hubs.hub_server import COMMIT, serving
from support.models.tiny_model import TEMPLATE, conversations, save_tiny_model
from support.processes.commands import cyxnode as command
from support.processes.commands import ready_line, started, until

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def gateway(tmp_path_factory):
    """Yield the gateway's ready line with an added key. The gateway can read me/gated, and the node cannot."""
    pytest.importorskip("peft")
    folder = tmp_path_factory.mktemp("runs")
    shutil.copytree(save_tiny_model(folder / "me" / "tiny"), folder / "me" / "gated")
    with serving(folder) as hub, pytest.MonkeyPatch.context() as patch:
        hub.gated["me/gated"] = "hf_test"
        patch.setenv("HF_ENDPOINT", hub.url)
        patch.setenv("HF_HOME", str(folder / "cache"))
        patch.delenv("HF_TOKEN", raising=False)
        with cyxnode.local_network(1) as network:
            patch.setenv("HF_TOKEN", "hf_test")
            options = ("--rpc", network.rpc, "--listen", "127.0.0.1:0", "--faucet", "--json")
            with started(network.home, "gateway", *options, log=folder / "gateway.log") as process:
                ready = ready_line(process)
                added = command(network.home, "gateway", "keys", "add", "guest", "--budget", "100")
                yield ready | {"added_key": added.stdout.strip(), "home": network.home}


@pytest.fixture
def http(gateway):
    headers = {"x-api-key": gateway["added_key"]}
    with httpx.Client(base_url=f"{gateway['url']}/v1", headers=headers, timeout=HANG_S) as client:
        yield client


def upload(http, name, content):
    return http.post("/files", data={"purpose": "fine-tune"}, files={"file": (name, content)}).json()["id"]


def finished(http, path, body, status="succeeded"):
    response = http.post(path, json=body)
    assert response.is_success, response.text
    run_path = f"/runs/{response.json().get('run_id') or response.json()['id']}"
    until(lambda: http.get(run_path).json()["finished_at"], "the run ended")
    run = http.get(run_path).json()
    assert run["status"] == status, run["error"]
    return run | {"curves": http.get(f"{run_path}/curves").json()}


def adapter_of(http, run):
    return ZipFile(BytesIO(http.get(f"/files/{run['result_files'][0]}/content").content))


def test_qlora_in_rounds_from_a_compressed_upload(gateway, http):
    content = gzip.compress(conversations(8).replace(b'{"messages"', b'{"remark": "unused", "messages"'))
    template = TEMPLATE.replace("{{ message['content']", ":{{ message['content']").replace(
        "assistant|>", "assistant|>:"
    )
    body = {"model": "me/tiny", "training_file": upload(http, "chats.jsonl.gz", content), "seed": 1}
    body |= {"quantize": "nf4", "chat_template": template, "nodes": 1, "upload_base": True, "validation": 0.25}
    body["hyperparameters"] = {"n_epochs": 2, "batch_size": 2, "lora_r": 4, "learning_rate": 0.005}
    run = finished(http, "/fine_tuning/jobs", body)
    assert (len(run["jobs"]), run["settings"]["alpha"], run["settings"]["revision"]) == (2, 8, COMMIT)
    assert run["data_hashes"]["data"] == f"sha256:{hashlib.sha256(content).hexdigest()}"
    assert run["curves"]["loss"]["steps"] == [1, 2, 3, 4, 5, 6]
    assert set(run["curves"]["learning_rate"]["values"]) == {0.005}
    assert any("remark" in note for note in run["notes"])
    assert str(gateway["home"]) not in json.dumps(run) + http.get(f"/runs/{run['id']}/events").text
    adapter = adapter_of(http, run)
    assert json.loads(adapter.read("adapter_config.json"))["r"] == 4
    assert adapter.read("chat_template.jinja").decode() == template
    assert {"base_quantization.json", "tokenizer.json", "run.toml"} <= set(adapter.namelist())
    assert run["worse_than_start"] is False


@pytest.mark.soak
def test_text_is_trained_repeated_and_continued_by_dpo(http):
    body = {"model": "me/tiny", "data": upload(http, "book.txt", 40 * b"A ship enters the harbour.\n")}
    other_text = 9 * b"NfJB"  # In the model's frozen head, these point away from the book's characters.
    body |= {"validation": upload(http, "other.txt", other_text), "max_length": 32, "max_steps": 20, "lr": 0.05}
    first = finished(http, "/runs", body)
    assert first["worse_than_start"]
    assert first["curves"]["validation_loss"]["steps"][0] == 0
    assert sum("worse than the start" in note for note in first["notes"]) == 1
    second = finished(http, f"/runs/{first['id']}/rerun", {"rank": 2})
    assert second["settings"] == first["settings"] | {"rank": 2, "alpha": 4}
    pairs = upload(http, "pairs.jsonl", json.dumps({"prompt": "Say 3:", "chosen": "3", "rejected": "none"}))
    third = finished(http, "/runs", {"model": second["result_files"][0], "data": pairs})
    assert (third["settings"]["objective"], third["settings"]["rank"]) == ("dpo", 2)
    assert third["curves"]["loss"]["values"][0] == pytest.approx(math.log(2), abs=1e-4)


@pytest.mark.soak
def test_only_the_owner_trains_a_gated_model(gateway, http):
    body = {"model": "me/gated", "max_steps": 2}
    refused = finished(http, "/runs", body | {"data": upload(http, "a.jsonl", conversations(4))}, "failed")
    assert (refused["error"]["param"], len(refused["jobs"])) == ("model", 0)
    http.headers["x-api-key"] = gateway["key"]
    run = finished(http, "/runs", body | {"data": upload(http, "a.jsonl", conversations(4))})
    assert (len(run["jobs"]), run["settings"]["upload_base"]) == (2, True)


@pytest.mark.soak
def test_a_graph_job_has_final_metrics_and_is_repeated_on_a_chosen_node(http):
    head = {"id": "head", "op": "Linear", "in": ["input"], "args": {"in_features": 1, "out_features": 2}}
    graph = {"version": 1, "input": {"shape": [1], "dtype": "float32"}, "nodes": [head], "output": "head"}
    table = "a,y\n" + "".join(f"{number % 2 - 0.5},{number % 2}\n" for number in range(80))
    body = {"model_definition": graph, "dataset_uri": upload(http, "rows.csv", table)}
    body["hyperparameters"] = {"target": "y", "batch_size": 8, "epochs": 2, "lr": 0.5, "metrics": ["f1"]}
    first = finished(http, "/jobs", body)
    assert first["curves"]["validation_f1"]["values"] == [1]
    node = http.get(f"/jobs/{first['jobs'][0]}").json()["worker"]
    second = finished(http, f"/runs/{first['id']}/rerun", {"node": node, "metrics": None})
    assert second["curves"]["loss"] == first["curves"]["loss"]
    weights = http.get(f"/files/{second['result_files'][0]}/content").content
    assert weights == http.get(f"/jobs/{first['jobs'][0]}/result").content
