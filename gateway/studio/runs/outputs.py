"""Finds a training's result and checkpoints on this machine, and reads them as adapters."""

from __future__ import annotations

import zipfile
from dataclasses import dataclass
from io import BytesIO
from pathlib import Path
from tempfile import TemporaryDirectory

import msgspec

from ....client.requester.adapter import AdapterPlan, plan_of_job, write_adapter_config, write_adapter_weights
from ....common.files import read_or_map
from ....prepare.finetuning.adapter_files import adapter_files, is_adapter_file
from ....prepare.spec import FinetuneSpec
from ....protocol.errors import LocalError
from ...refusals import Refused
from ...runs.adapters import model_name
from ...runs.training import Training


@dataclass(frozen=True, slots=True)
class Output:
    """A result or a checkpoint. `path` is one of the key's files, a job's weights, or an adapter's folder."""

    path: Path
    chat_model: str | None = None  # the name under which the gateway serves it, if it is an adapter
    file_id: str = ""
    adapter_plan: str = ""  # makes an adapter of a job's weights

    def adapter_files(self) -> dict[str, bytes]:
        """Return the files of the PEFT adapter by name. This blocks, and raises LocalError."""
        try:
            if self.file_id:
                with zipfile.ZipFile(self.path) as archive:
                    return {name: archive.read(name) for name in filter(is_adapter_file, archive.namelist())}
            if not self.adapter_plan:
                return _read_adapter(self.path)
            with TemporaryDirectory(ignore_cleanup_errors=True) as folder:
                write_adapter_config(msgspec.json.decode(self.adapter_plan, type=AdapterPlan).config, Path(folder))
                write_adapter_weights(read_or_map(self.path), Path(folder))
                return _read_adapter(Path(folder))
        except (OSError, zipfile.BadZipFile) as error:
            fix = "check the disk's free space, or restore the run's files"
            raise LocalError(f"its adapter cannot be read: {error}", field="run_id", fix=fix) from None

    def adapter_zip(self) -> bytes:
        """Return the adapter as a ZIP file, whose bytes do not depend on the time."""
        content = BytesIO()
        with zipfile.ZipFile(content, "w") as archive:
            for name, data in self.adapter_files().items():
                archive.writestr(zipfile.ZipInfo(name), data)
        return content.getvalue()


def outputs_of(training: Training) -> dict[int | None, Output]:
    """Return the checkpoints that still exist by step, and the result under None. Raises LocalError."""
    run = training.stored
    if run is None or run.route == "jobs":
        return _job_outputs(training) if training.job_logs else {}
    files = training.runs.files
    file_ids: dict[int | None, str] = {saved.step_number: saved.result_file for saved in run.checkpoints}
    if run.result_files:
        file_ids[None] = run.result_files[0]
    paths = {name: files.path(file) for name in file_ids.values() for file in files.records.existing(name)}
    return {
        step: Output(paths[file_id], model_name(run, step) if run.kind == FinetuneSpec.kind else None, file_id)
        for step, file_id in file_ids.items()
        if file_id in paths
    }


def find_output(training: Training, step: int | None, *, is_adapter: bool = False) -> Output:
    """Return a checkpoint, or the result if `step` is None. Raises LocalError if there is none of the right kind."""
    output = outputs_of(training).get(step)
    if output is None:
        missing = "result" if step is None else f"checkpoint of step {step}"
        raise Refused(404, f"the run has no {missing}", field="step", fix="choose one of the run's checkpoints")
    if is_adapter and output.chat_model is None:
        raise LocalError("has not trained a LoRA adapter", field="run_id", fix="download its weights instead")
    return output


def _job_outputs(training: Training) -> dict[int | None, Output]:
    job_log = training.job_logs[-1]
    if training.has_rounds:
        files = {} if training.record is None else training.record.files()
        location = files.get("adapter") or files.get("weights")
        if not location or not Path(location).exists():
            return {}
        return {None: Output(Path(location), job_log.name if "adapter" in files else None)}
    plan = plan_of_job(job_log, training.session.folder)
    outputs: dict[int | None, Output] = {
        step: Output(path, f"{job_log.name}:checkpoint-{step}" if plan else None, adapter_plan=plan)
        for step, path in training.session.checkpoints(job_log.name).items()
    }
    if weights := training.session.job_index.results(job_log).get("weights"):
        outputs[None] = Output(Path(weights), job_log.name if plan else None, adapter_plan=plan)
    return outputs


def _read_adapter(folder: Path) -> dict[str, bytes]:
    return {name: (folder / name).read_bytes() for name in adapter_files(folder)}
