"""Real worker processes, with all their walls, whose GPU is the stand-in device.

`as_gpu_machine` makes this machine look as if it had a GPU. Run as a script, this file is the worker for it.
"""

from __future__ import annotations

import json
import os
import sys
from pathlib import Path

VRAM_BYTES = 16 * 10**9


def as_gpu_machine(monkeypatch, *, kernels=False, **settings):
    """`settings` are those of `standin.SETTINGS` once a worker has started; the returned dictionary may change them.
    Without `kernels` their self-test fails, which saves compiling them."""
    from cyxnode.executor.worker import launch, sandbox

    def command(walls, arguments, environment, *, gpu):
        if not gpu:
            return sandbox.worker_command(walls, arguments, environment, gpu=False)
        environment = {**environment, "STANDIN": json.dumps([kernels, settings])}
        words, outside = sandbox.worker_command(walls, arguments, environment, gpu=True, file=os.path.dirname(__file__))
        at = words.index("-m")
        return [*words[:at], __file__, *words[at + 2 :]], outside

    monkeypatch.setattr(launch, "find_gpu", lambda: True)
    monkeypatch.setattr(launch, "worker_command", command)
    return settings


def _serve():
    sys.path.insert(0, str(Path(__file__).parent))
    import standin
    from cyxnode.executor.device import startup
    from cyxnode.executor.device.memory import GpuMemory
    from cyxnode.executor.kernels import registry
    from cyxnode.executor.kernels.launcher import KernelError
    from cyxnode.executor.worker import __main__ as worker

    def no_kernels(device):
        raise KernelError("the self-test failed")

    def serve(self, serve=worker.Worker.serve):
        vars(standin.SETTINGS).update(settings)
        serve(self)

    (kernels, settings), device = json.loads(os.environ["STANDIN"]), standin.install()
    if not kernels:
        registry.register_launcher("standin", no_kernels)
    registry.kernels_for(device)  # the host's build needs a compiler, which does not run behind the walls
    startup.open_gpu = lambda: device
    startup.gpu_memory = lambda device: GpuMemory(VRAM_BYTES, VRAM_BYTES, "")
    startup.peak_vram_bytes = lambda device: 10**9
    worker.Worker.serve = serve
    worker.main(sys.argv[1:])


if __name__ == "__main__":
    _serve()
