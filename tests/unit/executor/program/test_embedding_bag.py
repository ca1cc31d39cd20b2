"""An EmbeddingBag is captured in every mode, and has the same results on the CPU and on CUDA."""

import pytest
import torch
from torch import nn

from cyxnode.executor.program.calls import GraphRunner
from cyxnode.executor.program.document import GraphNode, TensorSpec, decode_document
from cyxnode.executor.program.embedding_bag import EMBEDDING_BAG, embedding_bag
from cyxnode.prepare.capture.capture import capture

MODES = ["sum", "mean", "max"]
CPU = torch.device("cpu")


class Bags(nn.Module):
    def __init__(self, mode, last_offset):
        super().__init__()
        self.bag = nn.EmbeddingBag(9, 4, mode=mode, include_last_offset=last_offset)
        self.out = nn.Linear(4, 1)

    def forward(self, x):
        offsets = torch.arange(len(x) + self.bag.include_last_offset) * x.shape[1]
        return self.out(self.bag(x.flatten(), offsets))


def loss_of(module, batch):
    return module(batch["x"]).square().mean()


def assert_trains_as_torch(mode, last_offset, device):
    module = Bags(mode, last_offset)
    batch = {"x": torch.randint(0, 9, (5, 3))}
    captured = capture(module, loss_of, batch)
    document = decode_document(captured.document)
    tensors = {name: value.detach().to(device) for name, value in captured.tensors.items()}
    table = tensors["bag.weight"].requires_grad_()
    loss = GraphRunner(document, document.training, device).run(tensors, {"x": batch["x"].to(device)}, None)["loss"]
    expected = torch.autograd.grad(loss_of(module, batch), module.bag.weight)
    torch.testing.assert_close(torch.autograd.grad(loss, table), expected, check_device=False)


@pytest.mark.slow
@pytest.mark.parametrize("mode", MODES)
def test_it_is_captured_before_a_layer_with_a_bias(mode):
    assert_trains_as_torch(mode, False, CPU)


@pytest.mark.gpu
@pytest.mark.parametrize("last_offset", [False, True])
@pytest.mark.parametrize("mode", MODES)
def test_it_trains_on_a_gpu(device, mode, last_offset):
    assert_trains_as_torch(mode, last_offset, device)


@pytest.mark.parametrize("mode", range(3))
def test_a_graph_cannot_read_what_differs_between_devices(mode):
    forms = (
        TensorSpec("float32", (3, 1)),
        TensorSpec("int64", (4,)),
        TensorSpec("int64", (3,)),
        TensorSpec("int64", (3, 1)),
    )
    run = embedding_bag(GraphNode(EMBEDDING_BAG, [], {}, None, None, forms))
    table = torch.arange(5.0)[:, None]
    indices = torch.tensor([1, 4, 3, 2])
    offsets = torch.tensor([0, 2, 2])
    _, bag_of_index, sizes, rows = run(table, indices, offsets, False, mode, False, None, False, None)
    assert (bag_of_index.tolist(), sizes.tolist()) == ([0] * 4, [0] * 3)
    assert rows.flatten().tolist() == ([4, 0, 3] if mode == 2 else [0] * 3)
