"""The limits of script jobs."""

from cyxnode.client.limits import LARGE_UPLOAD_BYTES, LARGE_UPLOAD_FILES
from cyxnode.extensions.scripts.buyer.selection import LINK_DEPTH_MAX
from cyxnode.extensions.scripts.sandbox import limits as node
from cyxnode.protocol.limits import compute, data, lending, scripts, shared

from .units import duration, size

TABLES: dict[str, dict[str, str]] = {
    "Script jobs": {
        "An upload": f"{scripts.INPUT_FILES_MAX:,} files, whose list may have {size(scripts.MANIFEST_MAX_BYTES)}",
        "An upload without a confirmation": f"{size(LARGE_UPLOAD_BYTES)} and {LARGE_UPLOAD_FILES:,} files",
        "One file of an upload or a result": size(data.STORED_MAX_BYTES),
        "A path in an upload": f"{scripts.PATH_MAX_BYTES:,} bytes",
        "Links to folders that hold further links, in an upload": f"{LINK_DEPTH_MAX - 1} in a row; more may be refused",
        "Words of the command": f"{scripts.ARGUMENTS_MAX:,}",
        "Variables, secrets and packages of `--with`": f"{scripts.VARIABLES_MAX} of each",
        "One argument, variable or secret": f"{scripts.VALUE_MAX_CHARS:,} characters",
        "The command, variables, secrets and recorded packages together": size(shared.SPEC_MAX_BYTES),
        "The record of a job's packages; a larger one is not kept": size(scripts.ENVIRONMENT_MAX_BYTES),
        "GPUs of a job": f"{compute.GPUS_MAX}",
        "Running time, with the installation of packages": (
            f"{duration(scripts.TIME_LIMIT_DEFAULT_S)}, or up to {duration(scripts.TIME_LIMIT_MAX_S)} with `--timeout` "
            "and the owner's `--script-time-limit`"
        ),
        "Time between SIGTERM and SIGKILL": duration(scripts.STOP_GRACE_S),
        "Restarts with `--restart`": f"{scripts.RESTARTS_MAX}",
        "RAM, with `/dev/shm`": f"The free RAM of the job's slots, measured every {duration(node.USAGE_POLL_S)}",
        "Processes and threads": f"{node.TASKS_MIN:,}, or {node.TASKS_PER_CORE} per core if that is more",
        "Open connections; further ones wait": f"{node.PROXY_CONNECTIONS_MAX}",
        "Refused hosts that the log names": f"{node.PROXY_NOTES_MAX} for each start",
    },
    "Disk space of scripts": {
        "Folders, logs, caches and environments of all scripts on a node": (
            "Half of `--max-disk`. The checkpoints of captured jobs count towards it, and so do results that do not "
            "fit into the other half."
        ),
        "Disk space that scripts leave free": (
            f"{size(scripts.DISK_RESERVE_BYTES)}, and room for {node.INODES_RESERVE:,} files"
        ),
        "What a script may still write after others have taken its room": size(node.GROWTH_MAX_BYTES),
        "What a script that has exceeded a limit may keep": (
            f"All that fits `--max-disk` and leaves {size(node.DISK_FLOOR_BYTES)} free; beyond that, its latest files "
            f"of over {size(node.LARGE_FILE_BYTES)} are deleted"
        ),
        "An upload's wait for disk space": duration(node.ROOM_WAIT_S),
        "A home's cache, after its last job": duration(node.CACHE_EXPIRY_S),
    },
    "Logs and files of scripts": {
        "A log, as it was written": f"The first {size(scripts.LOG_VERBATIM_BYTES)}",
        "A log, with every line and one state of a progress bar per second": f"Up to {size(scripts.LOG_MAX_BYTES)}",
        "A longer log, which never ends its script": (
            f"The latest {size(scripts.LOG_SAMPLE_BYTES)} every {duration(scripts.LOG_SAMPLE_S)}, with a marker for "
            f"each gap, and the last {size(scripts.LOG_END_BYTES)} of output"
        ),
        "The times of a log's lines": size(scripts.LOG_TIMES_MAX_BYTES),
        "Files of a result": (
            f"{node.LISTED_FILES_MAX:,}, of which those beyond {scripts.RESULT_FILES_MAX:,} arrive in one archive"
        ),
        "Holes of sparse files, and further hard links, in a result": size(node.UNSTORED_MAX_BYTES),
        "Files that a worker lists for `job files` and `job sync`": (
            f"The {scripts.SYNCED_FILES_MAX} that were modified last, within {duration(scripts.LISTING_MAX_S)}"
        ),
        "Patterns of `job files` and `job sync`": f"{scripts.PATTERNS_MAX}, of {scripts.PATTERN_MAX_CHARS} characters",
        "A growing file of which `job sync` fetches only the new part": size(scripts.APPENDED_FILE_MAX_BYTES),
    },
    "Lent folders": {
        "Folders that a node lends": f"{lending.FOLDERS_PER_NODE_MAX}",
        "Lent folders of a job": f"{lending.FOLDERS_PER_JOB_MAX}",
        "A lent folder's name": f"{lending.NAME_MAX_CHARS} characters",
        "Entries in the folders that lead to a mount point inside a lent folder": f"{node.LENT_ENTRIES_MAX:,}",
    },
}
