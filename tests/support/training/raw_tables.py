"""Fits a linear graph to raw data, as the model editor does."""

import json

import numpy as np
import torch
from safetensors.torch import save_file

from cyxnode.prepare.datasets.preprocessing import RECORD
from cyxnode.prepare.editor.describing import describe_data
from cyxnode.prepare.editor.trying import try_model
from cyxnode.prepare.graphs.code import pytorch_code
from cyxnode.prepare.graphs.reader import parse_graph
from cyxnode.prepare.jobs.data import training_data
from cyxnode.prepare.jobs.graph_job import graph_job
from cyxnode.prepare.spec import GraphSpec


def linear_graph(shape, outputs):
    sizes = {"in_features": int(np.prod(shape)), "out_features": outputs}
    nodes = [
        {"id": "flat", "op": "Flatten", "in": ["input"]},
        {"id": "head", "op": "Linear", "in": ["flat"], "args": sizes},
    ]
    return json.dumps({"version": 1, "input": {"shape": shape, "dtype": "float32"}, "nodes": nodes, "output": "head"})


def fitted(folder, **settings):
    """Return the data of a graph with the described shapes, its exported predictor, and a function that tries it."""
    spec = GraphSpec(auto_preprocess=True, skip_invalid=True, **settings)
    report = describe_data(spec)
    assert not report.problem, report.problem
    graph = linear_graph(report.input_shape, report.outputs)
    job, _ = graph_job(spec.updated({"model_definition": graph, **report.guessed_settings}))
    data = training_data(job)
    weights = job.model.state_dict() | {RECORD: torch.tensor(data.preprocessing.record())}
    save_file(weights, folder / "weights")
    names = {}
    exec(pytorch_code(parse_graph(graph), with_predictor=True), names)
    return (
        data,
        names["Predictor"](names["Model"](), weights),
        lambda source: try_model(graph, folder / "weights", source),
    )
