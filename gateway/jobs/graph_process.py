"""`python -m cyxnode.gateway.jobs.graph_process FOLDER`: pack the GraphJobRequest on standard input into FOLDER.

A process of its own with limits, so that the gateway holds neither torch nor a key's model and data. It leaves an
Outcome there, too.
"""

from __future__ import annotations

import resource
import sys
import warnings
from pathlib import Path

import msgspec

from ...client.graphs.request import GraphJobRequest
from ...client.requester.packed import write_packed
from ...executor.ipfs.uri import is_ipfs
from ...protocol.errors import LocalError, TransientError
from ..limits import FILE_MAX_BYTES

PACKED, OUTCOME = "training.order", "outcome.json"
GRAPH_JOB_MEMORY_BYTES = 8 * 1024**3
GRAPH_JOB_FILE_MAX_BYTES = 2 * 1024**3  # of each file that it writes: an upload may unpack to far more than its size


class Outcome(msgspec.Struct, frozen=True):
    """The notes and warnings about a packed job, or else its LocalError as message, field and fix."""

    notes: tuple[str, ...] = ()
    refusal: tuple[str, str, str] | None = None


def pack(request: GraphJobRequest, folder: Path) -> Outcome:
    from ...client.jobs.graph_job import graph_job
    from ...client.jobs.job import prepare
    from ...client.jobs.job_file import terms_of
    from ...client.requester.orders import wish_of_job
    from ...executor.data.sources.ipfs import download

    try:
        with warnings.catch_warnings(record=True) as heard:
            job, given = graph_job(request)
            terms = terms_of(given)
            if is_ipfs(request.dataset_uri):
                download(request.dataset_uri, FILE_MAX_BYTES)  # `prepare` finds this copy
            prepared = prepare(job)
            write_packed(wish_of_job(prepared, terms), folder / PACKED)
    except LocalError as error:
        return Outcome(refusal=(error.message, error.field, error.fix))
    except TransientError as error:
        return Outcome(refusal=(str(error), "dataset_uri", "try again later"))
    return Outcome((*prepared.notes, *(str(one.message) for one in heard if one.filename == "cyxnode")))


def main(folder: Path) -> None:
    limits = {resource.RLIMIT_DATA: GRAPH_JOB_MEMORY_BYTES, resource.RLIMIT_FSIZE: GRAPH_JOB_FILE_MAX_BYTES}
    for kind, most in limits.items():
        soft, hard = resource.getrlimit(kind)
        resource.setrlimit(kind, (most if soft == resource.RLIM_INFINITY else min(soft, most), hard))
    request = msgspec.json.decode(sys.stdin.buffer.read(), type=GraphJobRequest)
    (folder / OUTCOME).write_bytes(msgspec.json.encode(pack(request, folder)))


if __name__ == "__main__":
    main(Path(sys.argv[1]))
