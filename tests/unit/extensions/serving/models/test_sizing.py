"""The quantisation, context and processes of requested models, on a simulated GPU with 12 GB."""

from pathlib import Path
from types import SimpleNamespace

import pytest
import trio

from cyxnode.executor.data.gguf_header import GgufHeader
from cyxnode.extensions.serving.backends.llama import LlamaModel
from cyxnode.extensions.serving.backends.llama_cpp.options import Placement
from cyxnode.extensions.serving.gguf.conversion_job import ChatSettings
from cyxnode.extensions.serving.models import sizing
from cyxnode.extensions.serving.models.hosted import HostedFiles
from cyxnode.extensions.serving.models.kinds.llama import LlamaSource
from cyxnode.extensions.serving.models.sharing import ModelDemand, SharedProcesses
from cyxnode.extensions.serving.models.sources import AvailableModel
from cyxnode.protocol.ports.machine import BlobFile
from cyxnode.protocol.slots import JobDemand
from support.serving.shared_gpu import GB, shared_gpu


class MeasuredSource(LlamaSource):
    """Reports a KV cache of 100 kB per token, and loads every model with a third of its layers on the GPU."""

    def __init__(self, weights_gb):
        super().__init__()
        self.file_sizes = {"Q8_0": weights_gb * GB, "Q4_K_M": weights_gb * GB // 2}

    async def measure(self, path, header, contexts, options):
        sizes = [self.file_sizes["Q8_0"] + 10**5 * count for count in contexts]
        return [AvailableModel(b"", size, "", uses_gpu=True, spare_size=GB) for size in sizes]

    async def load_measured(self, registered, availability, options):
        placement = Placement("RTX", "CUDA", 11, 33, 0, 1, 1, 4_096, True, False, False, True)
        return LlamaModel(None, SimpleNamespace(placement=placement, close=trio.lowlevel.checkpoint), "m")


@pytest.fixture(autouse=True)
def header(monkeypatch):
    monkeypatch.setattr(sizing, "read_gguf_header", lambda _: GgufHeader("Q8_0", 65_536, 0, chat_template="own"))


async def files_on(card, adapter="", adapter_bytes=0, template="", base="/base"):
    source = card.registry.source_of("gguf")
    size = await sizing.choose_size(source, card.registry.loaded_models, [Path(base)], source.file_sizes, adapter_bytes)
    adapter_file = BlobFile(Path(adapter), adapter_bytes) if adapter else None
    return HostedFiles(BlobFile(Path(base), size.file_bytes), adapter_file, size, ChatSettings(template))


@pytest.mark.parametrize(
    ("has_gpu", "weights_gb", "adapter_gb", "expected"),
    [
        (True, 2, 0, ("Q8_0", 65_536)),
        (True, 8, 0, ("Q8_0", 24_576)),
        (True, 8, 2, ("Q8_0", 8_192)),
        (True, 16, 0, ("Q4_K_M", 24_576)),
        (True, 30, 0, ("Q4_K_M", 4_096)),
        (False, 2, 0, ("Q8_0", 40_960)),
    ],
)
async def test_quantisation_and_context_follow_the_memory(tmp_path, has_gpu, weights_gb, adapter_gb, expected):
    async with shared_gpu(tmp_path, has_gpu=has_gpu, sources={"gguf": MeasuredSource(weights_gb)}) as card:
        size = (await files_on(card, "a", adapter_gb * GB)).size
    assert (size.quantisation, max(size.contexts)) == expected


async def test_a_job_shortens_the_context_and_layers_on_the_cpu_are_reported(tmp_path, autojump_clock):
    async with shared_gpu(tmp_path, sources={"gguf": MeasuredSource(2)}) as card:
        processes = SharedProcesses(card.registry)
        files = await files_on(card)
        with processes.hosting("m", b"", files, ModelDemand({b"a"})) as entry:
            assert entry.offer().context_length == 65_536 and not processes.needs_shorter_context(entry)
            card.demand = JobDemand(memory_mb=5_000)
            assert processes.needs_shorter_context(entry)
        with processes.hosting("m", b"", files, ModelDemand({b"a"})) as entry:
            assert card.registry.loaded_models.fits(entry.process) and not processes.needs_shorter_context(entry)
            async with card.registry.loaded_models.use(entry.process):
                assert entry.process.cpu_notice.startswith("22 of 33 layers run on the CPU, because the GPU has")


@pytest.mark.parametrize(
    ("buyer", "changes", "is_shared"),
    [
        (b"a", {}, True),
        (b"b", {}, False),
        (b"a", {"template": "another"}, False),
        (b"a", {"base": "/nf4"}, False),
        (b"a", {"adapter_bytes": 45 * GB // 100}, False),
    ],
)
async def test_adapters_share_only_with_the_same_buyer_template_and_weights(tmp_path, buyer, changes, is_shared):
    async with shared_gpu(tmp_path, sources={"gguf": MeasuredSource(8)}) as card:
        processes = SharedProcesses(card.registry)
        settings = {"adapter_bytes": GB // 5, "template": "own"}
        with processes.hosting("m", b"1", await files_on(card, "1", **settings), ModelDemand({b"a"})) as first:
            with processes.hosting(
                "m", b"2", await files_on(card, "2", **settings | changes), ModelDemand({buyer})
            ) as second:
                assert (first.process is second.process) == is_shared
            assert second.process.stale and not first.process.stale


async def test_a_process_gets_further_sequences_only_for_concurrent_requests(tmp_path):
    async with shared_gpu(tmp_path, sources={"gguf": MeasuredSource(2)}) as card:
        processes = SharedProcesses(card.registry)
        for grow in (lambda demand: demand.buyers.add(b"b"), lambda demand: setattr(demand, "is_concurrent", True)):
            demand = ModelDemand({b"a"})
            with processes.hosting("m", b"", await files_on(card), demand) as entry:
                first_process = entry.process
                assert first_process.availability.spare_size == 0
                grow(demand)
                processes.regroup()
                assert entry.process.availability.spare_size == GB and first_process.stale
