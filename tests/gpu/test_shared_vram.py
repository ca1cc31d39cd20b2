"""A real worker and a real juror take the GPU from Ollama's idle model, whose VRAM the driver reports as taken."""

import pytest

import mock_cuda
from cyxnode.executor.local_slots import SlotPlan
from cyxnode.executor.sandbox.runner import open_runner
from cyxnode.extensions.serving.models.kinds.ollama import draft_ollama
from cyxnode.extensions.serving.models.record import write_record
from cyxnode.extensions.serving.provider.serving import model_slot, open_models
from cyxnode.protocol.contract.pools import ProgramPool
from cyxnode.protocol.ports.compute import ClaimStatus
from support.processes.worker_processes import ignore
from support.serving.model_registries import used
from support.serving.ollama_script import Server
from support.training.process_claims import shown_by, task_of
from support.training.training_orders import posted

pytestmark = pytest.mark.gpu
MODEL_BYTES = 6 * 10**9


class ServerOnGpu(Server):
    @property
    def loaded(self):
        return bool(mock_cuda.settings().taken_bytes)

    @loaded.setter
    def loaded(self, is_loaded):
        mock_cuda.configure(taken_bytes=MODEL_BYTES * is_loaded)


async def test_a_training_and_a_juror_get_the_vram_of_an_idle_model(tmp_path, request):
    request.addfinalizer(mock_cuda.reset)
    server = ServerOnGpu()
    server.models[0] |= {"size": MODEL_BYTES, "size_vram": MODEL_BYTES}
    order = posted()
    async with server.listening() as url, open_runner(device="cuda", warm=0) as runner:
        model = write_record(tmp_path, (await draft_ollama("tiny", url, "tiny", 1)).record).id
        free_mb = runner.slot.vram_mb
        async with open_models(runner, [tmp_path], 1, slot=model_slot(runner, SlotPlan())) as registry:
            await used(registry, model)
            await registry.refresh()
            assert runner.slot.vram_mb == free_mb == (runner.capacity.free_vram_bytes() + MODEL_BYTES) // 10**6
            async with runner.work(order) as session:
                assert not server.loaded
                done = await session.work(ignore)
                await used(registry, model)
                assert server.loaded, "it fits beside this small job"
                task = task_of(order, done, pool=ProgramPool("float32", large=True).id, memory_mb=9_700)
                finding = await runner.judge(order, task, done.result, shown_by(session))
                assert finding.status is ClaimStatus.VALID and not server.loaded
