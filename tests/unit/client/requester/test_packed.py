"""A packed training job is read back unchanged, or is refused with a reason."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest
from msgspec import msgpack, structs

from cyxnode.client.requester.packed import read_packed, write_packed
from cyxnode.protocol.envelope.cid import cid_of
from cyxnode.protocol.errors import LocalError
from cyxnode.protocol.order import ConversationOrder, TrainOrder
from cyxnode.protocol.units import MicroCyx
from cyxnode.scheduler.buyer.request import JobRequest

ORDER = TrainOrder(
    program=cid_of(b"program"), train=cid_of(b"data"), first_state=cid_of(b"state"), optimizer="sgd",
    learning_rate_nano=1, epochs=1, steps=9, seed=0, secret=bytes(32),
)  # fmt: skip
JOB = JobRequest.of_flat(
    ORDER, {cid_of(blob): blob for blob in (b"state", b"program", b"data")}, work_mflop=1, state_bytes=2,
    judged_bytes=3, budget=MicroCyx(4), memory_mb=5, region="eu", device="cuda", worth_micro_per_s=6,
    metrics=("loss", "accuracy"), patience=7,
)  # fmt: skip


@pytest.mark.parametrize("job", [JOB, JOB.with_terms(patience=None)])
def test_a_packed_job_round_trips_and_outlives_its_file(job: JobRequest, tmp_path: Path) -> None:
    write_packed(job, path := tmp_path / "order")
    found = read_packed(path)
    path.unlink()
    assert found == job


@pytest.mark.parametrize(
    "job",
    [
        JOB.with_terms(max_cost=9),
        replace(JOB, order=structs.replace(ORDER, mixed_precision="bf16", gpus=2, accumulation=2)),
        replace(JOB, order=structs.replace(ORDER, eval_steps=3)),
        JOB.with_terms(instalment_s=60),
        JOB.with_size(checkpoint_bytes=1),
        JOB.with_size(unverified_memory_mb=4),
        JOB.with_size(unverified_offloaded_mb=2, unverified_memory_mb=4),
        JOB.with_size(offloaded_mb=3).with_terms(min_memory_mb=4),
        replace(JOB, stops_on_dead_step=True),
    ],
)
def test_every_field_is_kept_in_the_newest_version(job: JobRequest, tmp_path: Path) -> None:
    write_packed(job, path := tmp_path / "order")
    assert path.read_bytes().startswith(b"cyx/order/7\n") and read_packed(path) == job


def test_the_unused_key_of_versions_5_and_6_is_accepted(tmp_path: Path) -> None:
    write_packed(job := JOB.with_size(offloaded_mb=3), path := tmp_path / "order")
    content = path.read_bytes().removeprefix(b"cyx/order/7\n")
    end = 4 + int.from_bytes(content[:4], "little")
    fields = msgpack.decode(content[4:end])
    header = msgpack.encode(fields | {"requirements": {"needs_0_6": False, **fields["requirements"]}})
    path.write_bytes(b"cyx/order/5\n" + len(header).to_bytes(4, "little") + header + content[end:])
    assert read_packed(path) == job


def test_a_truncated_or_damaged_file_is_refused(tmp_path: Path) -> None:
    write_packed(JOB, path := tmp_path / "order")
    whole = path.read_bytes()
    for number, data in enumerate([*(whole[:size] for size in range(len(whole))), whole + b"!", whole[:-1] + b"!"]):
        (path := tmp_path / str(number)).write_bytes(data)
        with pytest.raises(LocalError, match="is not a packed training"):
            read_packed(path)


@pytest.mark.parametrize(
    "job",
    [
        replace(JOB, order=ConversationOrder(model=bytes(32), secret=bytes(32))),
        JOB.with_terms(budget=MicroCyx(-1)),
        JOB.with_size(work_mflop=-1),
        JOB.with_terms(region=65 * "a"),
    ],
)
def test_a_file_with_values_that_cannot_be_announced_is_refused(job: JobRequest, tmp_path: Path) -> None:
    write_packed(job, path := tmp_path / "order")
    with pytest.raises(LocalError, match="is not a packed training"):
        read_packed(path)
