"""The limits of data, models and jobs."""

from cyxnode.client.limits import COPIED_RECORDS_MAX_BYTES
from cyxnode.client.training.captures import limits as captures
from cyxnode.executor import limits as executor
from cyxnode.gateway.studio.runs.managing import NAME_MAX_CHARS
from cyxnode.prepare import limits as prepare
from cyxnode.prepare.jobs.optimizers import SCHEDULE_MAX_BYTES
from cyxnode.prepare.readers import archives, compression, parquet
from cyxnode.protocol.limits import compute, data, deal, hosting, job, trade

from .units import duration, size


def _upload(bytes_per_s: int, seconds: float) -> str:
    return f"{duration(seconds)} at {size(bytes_per_s)}/s or more"


TABLES: dict[str, dict[str, str]] = {
    "Data": {
        "A training or validation set, with all epochs that are drawn from a loader": (
            f"{executor.EXAMPLES_MAX:,} examples and {size(executor.DATASET_MAX_BYTES)}"
        ),
        "A table": f"{executor.COLUMNS_MAX:,} columns, and {executor.CLASSES_MAX:,} classes per column",
        "One example of a table": (
            f"{size(executor.EXAMPLE_MAX_BYTES)} in NumPy, {size(parquet.ROW_MAX_BYTES)} in Parquet, "
            f"and {executor.CSV_RECORD_MAX_CHARS:,} characters in CSV"
        ),
        "An image": (
            f"{executor.DATASET_IMAGE_PIXELS_MAX // 10**6} megapixels, "
            f"or {executor.DATASET_JPEG_PIXELS_MAX // 10**6} for a JPEG with a `size`"
        ),
        "A `.txt` file without a tokenizer": size(executor.TEXT_MAX_BYTES),
        "A JSON file that is not JSON Lines": size(executor.LOADED_MAX_BYTES),
        "A compressed, ZIP or Excel file, when expanded": (
            f"{size(executor.EXAMPLE_MAX_BYTES)} or {compression.RATIO_MAX} times its size, whichever is more"
        ),
        "A ZIP archive": (
            f"{size(executor.DATASET_MAX_BYTES)} in {archives.ENTRIES_MAX:,} files, nested {archives.DEPTH_MAX} deep; "
            f"each counts as at least {size(archives.BLOCK_BYTES)}"
        ),
        "A hub dataset's configuration": size(executor.DATASET_MAX_BYTES),
        "IPFS data": (
            f"{executor.IPFS_BLOCKS_MAX:,} blocks of {size(executor.IPFS_BLOCK_MAX_BYTES)}, "
            f"nested {executor.IPFS_DEPTH_MAX} deep; {duration(executor.IPFS_TIMEOUT_S)} for each"
        ),
        "JSON records in memory that are copied for reruns": size(COPIED_RECORDS_MAX_BYTES),
        "Your upload to a member": _upload(trade.QUEUED_UPLOAD_MIN_BYTES_PER_S, job.QUEUE_AWARD_S),
        "Your upload on an open network": (
            f"About {_upload(trade.BUYER_MIN_BYTES_PER_S, trade.SLOW_UPLOAD_MAX_MS / 1_000)}, "
            f"or {_upload(trade.DATA_MIN_BYTES_PER_S, trade.LARGE_UPLOAD_MAX_MS / 1_000)}"
        ),
    },
    "Training": {
        "Uploaded frozen weights": size(data.STORED_MAX_BYTES),
        "Frozen weights on a hub": f"{data.HUB_FILES_MAX} safetensors files",
        "A captured graph": (
            f"{size(executor.PROGRAM_MAX_BYTES)}, {executor.MODEL_TENSORS_MAX:,} tensors "
            f"and {executor.NODES_MAX:,} operations"
        ),
        "A JSON model graph": (
            f"{size(prepare.GRAPH_MAX_BYTES)}, {prepare.GRAPH_NODES_MAX:,} nodes, {prepare.GRAPH_RANK_MAX} dimensions, "
            f"{prepare.GRAPH_PARAMETERS_MAX:,} parameters, "
            f"and {size(prepare.GRAPH_ACTIVATIONS_MAX_BYTES)} of activations"
        ),
        "A scheduler's values, one float64 per setting, step and parameter group": size(SCHEDULE_MAX_BYTES),
        "Evaluations with `eval_steps`": f"{compute.EVALUATIONS_MAX}",
        "Checkpoints with `save_steps`": f"{compute.SAVED_MAX}",
        "A run's new name in the studio": f"{NAME_MAX_CHARS} characters",
    },
    "Waiting jobs": {
        "A provider's queue": f"{trade.QUEUED_JOBS_MAX} jobs",
        "One home's part of a provider's queue": (
            f"{trade.QUEUED_JOBS_PER_HOME_MAX} jobs and {size(trade.QUEUED_MB_PER_HOME_MAX * 10**6)} of data"
        ),
        "A queued job whose node runs without the hardware for it": duration(trade.HARDWARE_GONE_S),
        "The search for a partly paid job's next worker": duration(job.RESALE_TIMEOUT_S),
        "A refused claim's wait for your decision, with a member list": duration(deal.REFUSED_OPEN_S),
        "The search of `job result` for a node that has the result": duration(deal.RESULT_SEARCH_S),
    },
    "Retention of your data": {
        "Dataset, model and starting state, on the worker": (
            f"{duration(data.FETCHED_KEPT_S)} after the contract closes, since the job may continue in another"
        ),
        "Dataset, model and starting state, on jurors and on winners that did not start": (
            f"{duration(data.FETCHED_KEPT_S)} after they last loaded it"
        ),
        "Frozen weights, on worker and jurors": (
            f"{duration(data.FROZEN_KEPT_S)} after their last use, unless the disk is needed"
        ),
        "An adapter, on the node that serves your chat": f"{duration(hosting.HOSTED_IDLE_S)} after its last use",
        "A paid result, and saved checkpoints with their model, on the worker": (
            f"Until they are fetched, discarded or evicted, and then up to {duration(deal.RESULTS_KEPT_S)}"
        ),
        "The same on approving jurors": (
            f"{duration(deal.RESULTS_KEPT_S)}, and then until you have fetched them or the disk is needed"
        ),
        "Settings, claims and metrics on the worker, and claims on jurors": (
            f"As long as the result, and at least {duration(deal.RESULTS_KEPT_S)}"
        ),
        "Captured graphs and prepared data, in your home's cache": (
            f"{size(captures.CACHE_MAX_BYTES)}, least recently used first. A capture is not kept if it or its local "
            f"inputs exceed {size(captures.CACHED_CAPTURE_MAX_BYTES)}, or if it would leave less than "
            f"{size(captures.CACHE_FREE_DISK_MIN_BYTES)} of the disk free"
        ),
        "Your own journal, which also holds a model server's responses": (
            f"Jobs stay until you delete them. A chat's contract is dropped after {job.JOB_LOGS_MAX:,} newer entries."
        ),
    },
}
