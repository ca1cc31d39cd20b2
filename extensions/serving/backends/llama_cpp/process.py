"""The model process: it confines itself, starts llama.cpp's server, and runs each sequence's requests in a thread.

It exits as soon as the node closes its standard input.
"""

from __future__ import annotations

import os
import threading
import time
import traceback
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any, cast

from .....executor.limits import MODEL_CANCEL_TIMEOUT_S, THREADS_PER_CORE, WORKER_MEMORY_MAX_BYTES
from .....executor.sandbox import landlock, sandbox, seccomp
from .....executor.sandbox.wire import HEADER, decode_frame, encode_frame, frame_length, to_failure
from .....protocol.causes import shortened
from .....protocol.errors import CyxError, ExecutionFailed
from .....protocol.inference import TokensGenerated
from ..sampler_hook import install_hook
from . import kernel_cache
from .batching import BatchTimer
from .drivers import DRIVER_DEVICES, driver_paths
from .embedding import EmbeddingEngine, embedding_size
from .engine import ActiveRequest, TextEngine
from .fitting import fit_to_vram, measure_needs
from .messages import (
    COMMANDS,
    CancelRequest,
    DeviceList,
    MemoryReport,
    ModelLoaded,
    RequestChunk,
    RequestDone,
    RunRequest,
    StartServer,
)
from .options import SEQUENCES_MAX, GpuDevice, Placement
from .spinning import SpinGovernor, SpinTimer, load_openmp, shorten_spinning
from .startup import finish_log, first_error, gpu_devices, import_library, offloaded, server_parameters, start_server
from .template import prepare_template, supports_tools
from .vocabulary import Vocabulary

_CPU_MAX_S = 2.0**31  # a model may serve for months
_MEASURING_CPU_MAX_S = 120.0
_MEASURING_MEMORY_MAX_BYTES = 4 * 1024**3  # a dry run does allocate the state of recurrent layers
_WATCHDOG_INTERVAL_S = 10.0


class ModelProcess:
    """Serves one model to the node."""

    def __init__(self) -> None:
        self._input = os.fdopen(0, "rb")
        self._output = os.fdopen(os.dup(1), "wb")
        os.dup2(2, 1)  # stray prints must not corrupt the frames
        self._output_lock = threading.Lock()
        self._threads = [ThreadPoolExecutor(1) for _ in range(SEQUENCES_MAX)]
        self._requests = dict[int, ActiveRequest]()
        self._batch_timer = BatchTimer()
        self._spin_timer: SpinTimer
        self._engine: TextEngine | EmbeddingEngine

    def run(self) -> None:
        """Load the model, and serve until the node disconnects. Returns only if there is nothing to serve."""
        command = cast(StartServer, self._receive())
        try:
            _restrict_files_and_resources(command)
            threading.Thread(target=self._read_commands, daemon=True).start()
            report = self._start(command)
        except CyxError as error:
            self._send(to_failure(error))
            return
        self._send(report)
        if isinstance(report, ModelLoaded):
            threading.Thread(target=self._batch_timer.run, daemon=True).start()
            threading.Thread(target=self._spin_timer.run, daemon=True).start()
            self._watch_cancellations()

    def _start(self, command: StartServer) -> ModelLoaded | DeviceList | MemoryReport:
        hardware = command.options.hardware
        uses_gpu = bool(hardware.gpu)
        uses_seccomp = "seccomp" not in hardware.disabled_layers
        if command.caches_kernels:
            kernel_cache.restore(command.kernel_cache)
        load_openmp(hardware.threads)
        self._spin_timer = SpinTimer(SpinGovernor(hardware.threads, shorten_spinning))
        xllamacpp = import_library()
        gpus = gpu_devices(xllamacpp) if uses_gpu else ()
        if not command.path:
            return DeviceList(gpus)
        # llama.cpp may keep a repacked copy of the weights in addition to the file.
        memory_bytes = _MEASURING_MEMORY_MAX_BYTES if command.query else 2 * command.size + WORKER_MEMORY_MAX_BYTES
        sandbox.limit_memory(memory_bytes, gpu=uses_gpu)
        sandbox.allow_mapped(0)
        if command.private_tmp:
            # Drivers and llguidance size their thread pools by the machine.
            sandbox.limit_threads(pool_threads=THREADS_PER_CORE * (hardware.threads + (os.cpu_count() or 1)))
        if uses_seccomp:
            seccomp.confine(gpu=uses_gpu, listens=command.query is None)
        if command.query is not None:
            return measure_needs(xllamacpp, command, command.query)
        try:
            loaded = self._load(xllamacpp, command, gpus)
        except (RuntimeError, ValueError):
            cause = first_error(finish_log(xllamacpp.xllamacpp.__file__))
            raise ExecutionFailed(f"llama.cpp cannot load {command.path}: {cause}") from None
        if uses_seccomp:
            seccomp.confine(gpu=uses_gpu)
        return loaded

    def _load(self, xllamacpp: Any, command: StartServer, gpus: tuple[GpuDevice, ...]) -> ModelLoaded:
        library_path = xllamacpp.xllamacpp.__file__
        vocabulary = Vocabulary(library_path, command.path)
        command = replace(command, context=min(command.context, vocabulary.hyperparameter("context_length")))
        own_templates = [vocabulary.metadata(f"tokenizer.chat_template{suffix}") for suffix in ("", ".tool_use")]
        template = prepare_template(*([command.options.template] if command.options.template else own_templates))
        embeds = bool(embedding_size(vocabulary))
        layers = vocabulary.hyperparameter("block_count") + 1  # llama.cpp counts the output layer
        sequences = command.options.sequences
        gpu_layers = 0
        if gpus:
            sequences, gpu_layers = fit_to_vram(xllamacpp, command, gpus, layers, embeds=embeds)
        parameters = server_parameters(
            xllamacpp, command, sequences, gpu_layers, uses_gpu=gpu_layers > 0, embeds=embeds
        )
        parameters.chat_template = template
        with vocabulary.loading_tokenizer():
            server = start_server(xllamacpp, parameters, "" if command.options.template or embeds else own_templates[0])
        if not parameters.use_jinja:
            template = ""  # The built-in formats have neither tools nor reasoning.
        gpu_layers, vram_bytes = offloaded(finish_log(library_path))
        hook = None if embeds else install_hook(library_path, server.handle_completions)
        if embeds:
            self._engine = EmbeddingEngine(server, vocabulary, command.context)
        else:
            self._engine = TextEngine(server, hook, vocabulary, template, command)
        gpu = gpus[0] if gpus and gpu_layers else None
        placement = Placement(
            device=gpu.name if gpu else "cpu",
            backend=gpu.backend if gpu else "CPU",
            gpu_layers=gpu_layers,
            layers=layers,
            vram_bytes=vram_bytes,
            threads=parameters.cpuparams.n_threads,
            sequences=parameters.n_parallel,
            context=command.context,
            verifiable=embeds or hook is not None,
            images=bool(command.options.projector),
            tools=supports_tools(template),
            finds_gpu=bool(gpus),
        )
        if not command.caches_kernels or command.kernel_cache:
            return ModelLoaded(placement)
        kernel_cache.warm_up(server, vocabulary, command.context, embeds=embeds)
        return ModelLoaded(placement, kernel_cache.pack())

    def _read_commands(self) -> None:
        try:
            while True:
                match self._receive():
                    case RunRequest() as command:
                        self._submit(command)
                    case CancelRequest(request_id) if active := self._requests.get(request_id):
                        active.cancelled.set()
        except Exception:
            traceback.print_exc()
            os._exit(1)

    def _submit(self, command: RunRequest) -> None:
        request_id = command.request_id
        emit = partial(self._send_chunk, request_id)
        self._requests[request_id] = ActiveRequest(command.request, command.sequence, emit)
        self._threads[command.sequence].submit(self._serve, request_id)

    def _send_chunk(self, request_id: int, chunk: TokensGenerated) -> None:
        self._send(RequestChunk(request_id, chunk))

    def _serve(self, request_id: int) -> None:
        """Run one request. Its failure leaves all others running."""
        active = self._requests[request_id]
        claim = active.request.claim
        try:
            if active.cancelled.is_set():
                return
            with self._spin_timer.computing(), self._batch_timer.batching(active.emit) as emit:
                batched = replace(active, emit=emit)
                if claim is None:
                    done = RequestDone(request_id, responses=self._engine.generate(batched))
                else:
                    done = RequestDone(request_id, verdict=self._engine.check(batched, claim))
        except CyxError as error:
            done = RequestDone(request_id, failure=to_failure(error))
        except BaseException as error:  # The executor would swallow a Rust panic, and the request would never end.
            message = shortened(f"internal error in the model process: {error!r}", 300)
            done = RequestDone(request_id, failure=to_failure(ExecutionFailed(message)))
        finally:
            del self._requests[request_id]
        if not active.cancelled.is_set():
            self._send(done)

    def _watch_cancellations(self) -> None:
        """Exit if a cancelled request does not end, because nothing else can stop native code."""
        cancelled_at = dict[int, float]()
        while all(time.monotonic() - since_s < MODEL_CANCEL_TIMEOUT_S for since_s in cancelled_at.values()):
            time.sleep(_WATCHDOG_INTERVAL_S)
            cancelled_at = {
                request_id: cancelled_at.get(request_id, time.monotonic())
                for request_id, active in self._requests.copy().items()
                if active.cancelled.is_set()
            }
        with suppress(OSError):
            os.write(2, b"a cancelled request did not end\n")
        os._exit(1)

    def _receive(self) -> object:
        header = self._input.read(HEADER.size)
        if len(header) < HEADER.size:
            os._exit(0)
        return decode_frame(self._input.read(frame_length(header)), COMMANDS)

    def _send(self, message: object) -> None:
        try:
            with self._output_lock:
                self._output.write(encode_frame(message))
                self._output.flush()
        except BrokenPipeError:
            os._exit(0)


def _restrict_files_and_resources(command: StartServer) -> None:
    """Apply the limits that only later threads inherit. Raises ExecutionFailed if Landlock fails."""
    hardware = command.options.hardware
    if "rlimits" in hardware.disabled_layers:
        sandbox.disable_limits()
    cpu_s = _MEASURING_CPU_MAX_S if command.query else _CPU_MAX_S
    sandbox.limit_self(memory_bytes=None, seconds=cpu_s, niceness=0, gpu=bool(hardware.gpu))
    if hardware.cores:
        with suppress(OSError):  # the cores may have gone offline
            os.sched_setaffinity(0, hardware.cores)
    if not landlock.version() or "landlock" in hardware.disabled_layers:
        return
    if hardware.gpu:
        scratch = sandbox.GPU_SCRATCH if command.private_tmp else ()
        is_restricted = landlock.restrict_to_libraries(
            *command.files, *driver_paths(), gpu_files=(*sandbox.GPU_FILES, *DRIVER_DEVICES), scratch=scratch
        )
    else:
        is_restricted = landlock.restrict_to_libraries(*command.files, "/proc/self/statm")
    if not is_restricted:
        raise ExecutionFailed("the model process cannot drop its access to the user's files (Landlock)")


if __name__ == "__main__":
    try:
        ModelProcess().run()
    except BaseException:
        traceback.print_exc()
    os._exit(1)  # the server's threads would block an orderly exit
