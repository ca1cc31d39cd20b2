"""Uses the gateway of a running studio, on the files of the current folder. Usage: (chats MODEL | train) --home HOME"""

import sys
import time
from pathlib import Path
from typing import Any

import httpx

POLL_S = 0.1
MLP = {
    "version": 1,
    "input": {"shape": [64], "dtype": "float32"},
    "nodes": [
        {"id": "first", "op": "Linear", "in": ["input"], "args": {"in_features": 64, "out_features": 512}},
        {"id": "first_relu", "op": "ReLU", "in": ["first"]},
        {"id": "second", "op": "Linear", "in": ["first_relu"], "args": {"in_features": 512, "out_features": 512}},
        {"id": "second_relu", "op": "ReLU", "in": ["second"]},
        {"id": "head", "op": "Linear", "in": ["second_relu"], "args": {"in_features": 512, "out_features": 10}},
    ],
    "output": "head",
}
"""The model of `mlp.py` as a graph, since the gateway runs no job file."""

identity = Path(sys.argv[-1], "requester")
gateway = httpx.Client(
    base_url=f"http://127.0.0.1:{(identity / 'studio.port').read_text()}/v1",
    headers={"x-api-key": (identity / "studio.key").read_text().strip()},
    timeout=600,
    trust_env=False,
)


def request(method: str, path: str, **content: Any) -> httpx.Response:
    response = gateway.request(method, path, **content)
    if response.is_error:
        sys.exit(response.text)
    return response


def upload(name: str) -> Any:
    with open(name, "rb") as file:
        return request("POST", "/files", files={"file": file}, data={"purpose": "fine-tune"}).json()["id"]


def poll(method: str, path: str, goal: str, **content: Any) -> Any:
    """Repeat a request until its status is `goal`, and return that response."""
    while (state := request(method, path, **content).json())["status"] != goal:
        if state["status"] in ("failed", "cancelled"):
            sys.exit(str(state))
        time.sleep(POLL_S)
    return state


if sys.argv[1] == "chats":
    quote = poll("POST", "/studio/quotes", "ready", json={"model": sys.argv[2], "data": upload("chats.jsonl")})
    if not quote.get("id"):
        sys.exit(str(quote))
else:
    settings = {"model_definition": MLP, "dataset_uri": upload("rows.npz"), "epochs": 3, "batch_size": 256}
    run = poll("GET", f"/runs/{request('POST', '/runs', json=settings).json()['id']}", "succeeded")
    Path("out/model.safetensors").write_bytes(request("GET", f"/files/{run['result_files'][0]}/content").content)
