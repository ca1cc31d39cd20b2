"""A model graph over HTTP: what its `dataset_uri` may name, and the order that is made of it."""

from __future__ import annotations

from io import BytesIO

import httpx
import pytest

from cyxnode.gateway.auth.keys import Keys
from cyxnode.gateway.runs.planning import ModelSlots, Planner
from cyxnode.gateway.runs.stored import KeyRuns
from cyxnode.prepare.spec import GraphSpec
from support.gateway.gateway_world import opened

HEAD = {"id": "head", "op": "Linear", "in": ["input"], "args": {"in_features": 2, "out_features": 2}}
GRAPH = {"version": 1, "input": {"shape": [2], "dtype": "float32"}, "nodes": [HEAD], "output": "head"}
TABLE = "a,b,y\n" + "".join(f"{n / 9},{n % 5}.5,{n % 2}\n" for n in range(41))


async def test_a_dataset_uri_names_no_path_no_host_and_no_other_keys_file(tmp_path, autojump_clock):
    (tmp_path / "rows.csv").write_text(TABLE)
    async with opened(tmp_path) as here, httpx.AsyncClient(base_url=here.url, timeout=3_600) as client:
        client.headers["x-api-key"] = here.context.keys.add("other")
        file = await client.post("/v1/files", data={"purpose": "training"}, files={"file": ("rows.csv", TABLE)})
        client.headers["x-api-key"] = here.key
        for uri in (f"{tmp_path}/rows.csv", f"file://{tmp_path}/rows.csv", f"{here.url}/rows.csv", "rows", "ipfs://.."):
            refused = await client.post("/v1/jobs", json={"model_definition": GRAPH, "dataset_uri": uri})
            assert (refused.status_code, refused.json()["error"]["param"]) == (400, "dataset_uri")
        order = {"model_definition": GRAPH, "dataset_uri": file.json()["id"]}
        assert (await client.post("/v1/jobs", json=order)).status_code == 404
        for graph, field in ((GRAPH | {"output": "tail"}, ".output"), (f"{tmp_path}/graph.json", "")):
            refused = await client.post("/v1/jobs", json=order | {"model_definition": graph})
            assert refused.json()["error"]["param"] == f"model_definition{field}"
        for extra, field in (({"hyperparameters": {"epoks": 1}}, "hyperparameters.epoks"), ({"nodes": 2}, "nodes")):
            assert (await client.post("/v1/jobs", json=order | extra)).json()["error"]["param"] == field


@pytest.mark.long
async def test_an_upload_is_captured_in_another_process(tmp_path):
    keys = Keys(tmp_path)
    runs = KeyRuns(keys, keys.authenticate(keys.add("test")))
    file = runs.files.add("rows.csv", "training", BytesIO(TABLE.encode()))
    spec = GraphSpec(model_definition=GRAPH, dataset_uri=file.id, target="y", batch_size=8, epochs=2, max_cost=9)
    notes = []
    plan, _ = await Planner(runs, "run", None, ModelSlots(), notes.append).plan(spec)
    assert (plan.request.units, plan.request.terms.max_cost) == (8, 9_000_000)
    assert any("skips 1 of" in note for note in notes)
