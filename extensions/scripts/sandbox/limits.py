"""A node's own limits on scripts. Those that buyers know too are in `protocol/limits/scripts.py`."""

TASKS_MIN = 1_024  # A job may have this many processes and threads, or TASKS_PER_CORE for each core if that is more.
TASKS_PER_CORE = 64
QUICK_POLL_S = 0.1  # of the number of processes, the free disk space and the running time
USAGE_POLL_S = 0.5  # of RAM and threads
DISK_POLL_S = 1.0  # the shortest interval between two measurements of the folders
DISK_POLL_SHARE = 0.01  # Measuring large folders takes at most this share of the time, unless the disk fills quickly.
LARGE_FILE_BYTES = 10**7  # A larger file may be a model, so it is listed first.
DISK_FLOOR_BYTES = 256 * 1024**2  # If a script itself has left less free, its last files are deleted.
GROWTH_MAX_BYTES = 10**7  # A script may still write this much after others have taken its disk space.
FILLED_SHARE = 0.9  # A script that holds this share of the space that it started with has filled the disk itself.
ROOM_WAIT_S = 12 * 3_600.0  # how long a job's folder waits for disk space
INODES_RESERVE = 10_000
CACHE_EXPIRY_S = 14 * 86_400  # since the last job of its home
UPKEEP_INTERVAL_S = 3_600.0
PROBE_TIMEOUT_S = 60.0
PROBE_RETRY_S = 30.0  # after a failed test of the sandbox, since the owner may have fixed the cause
PROXY_CONNECTIONS_MAX = 128  # per job; further ones wait
PROXY_HEAD_MAX_BYTES = 32_768
PROXY_CONNECT_TIMEOUT_S = 30.0  # to read a request's head, and again for each address
PROXY_ADDRESSES_MAX = 4  # that are tried for one host
PROXY_NOTES_MAX = 50  # refused hosts that a job's log names per start
PIECE_BYTES = 256 * 1024  # of files, connections and output
FLUSHED_FILES_MAX = 200  # A folder with more files is flushed with the whole disk, which is faster than one by one.
UNSTORED_MAX_BYTES = 1024**3  # of a result: the holes of sparse files, and further hard links to a file
LISTED_FILES_MAX = 1_000_000  # of a result, including those in its archive
LENT_ENTRIES_MAX = 1_000  # of a lent folder, in the folders on the way to its mounts; each takes a mount of its own
