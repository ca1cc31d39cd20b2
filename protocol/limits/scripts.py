"""Limits on script jobs that buyers and workers share."""

from .compute import STEPS_MAX

TIME_LIMIT_DEFAULT_S = 12 * 3_600  # of a job, and also an owner's cap
TIME_LIMIT_MAX_S = 7 * 86_400
assert TIME_LIMIT_MAX_S <= STEPS_MAX, "a claim could not state the running time"
RESTARTS_MAX = 10  # how often a job with `restart` is started again
RESTART_DELAY_S = 60.0  # after something other than the node has stopped the script
ARGUMENTS_MAX = 1_024
VARIABLES_MAX = 128  # variables, and likewise secrets and packages
VALUE_MAX_CHARS = 32_768  # of an argument, a variable or a secret
ENVIRONMENT_MAX_BYTES = 128 * 1024  # of the record of a job's packages
INPUT_FILES_MAX = 100_000
INPUT_BLOBS_MAX = 4_096  # small files share a blob, so that the order can list all blobs
RESULT_FILES_MAX = 2_000
LEFT_OUT_NOTES_MAX = 32  # of a result
SYNCED_FILES_MAX = 500  # that `job sync` follows
PATTERNS_MAX = 32  # that choose them
PATTERN_MAX_CHARS = 200
LISTING_MAX_S = 60.0  # that a worker spends on one list of such files
FILE_PIECE_BYTES = 1024**2  # of one of them, per response
APPENDED_FILE_MAX_BYTES = 1024**3  # A larger one is sent again whole, since a worker would hash it for too long.
PATH_MAX_BYTES = 1_024
MANIFEST_MAX_BYTES = 32 * 1024**2
LOG_VERBATIM_BYTES = 16 * 1024**2  # Beyond this, a log drops the overwritten states of progress bars.
LOG_REDRAW_S = 1.0  # It then keeps one state in this time.
LOG_MAX_BYTES = 256 * 1024**2  # Beyond this, a log gets only samples and the end. With them, it stays below twice this.
LOG_SAMPLE_S = 10.0
LOG_SAMPLE_BYTES = 2 * 1024
LOG_END_BYTES = 4 * 1024**2  # of each start's output are always kept
LOG_PIECE_BYTES = 128 * 1024  # of the log, per response
LOG_PIECE_MAX_BYTES = 2 * 1024**2  # A reader with a fast connection may ask for this much.
LOG_TIMES_MAX_BYTES = 16 * 1024**2  # of a log's times, which take 8 bytes for each second with output
LOG_WAIT_S = 5.0  # how long a worker holds a request while there is no new output
SNAPSHOTS_MAX = 64  # jobs whose latest collection of unfinished files a worker remembers
CONSENT_POLL_S = 2.0  # how soon a withdrawn consent ends a job
TICK_S = 0.5  # running time is counted in ticks, so that a machine's sleep counts as only one
TICKS_PER_REPORT = 20  # the running time is stored and reported this often
SPEED_RANKING_MS = 4_000  # the most that a slow node adds to its bid's time, so that the fastest free one wins
COLLECT_DELAYS_S = (0.0, 5.0, 30.0)  # before each attempt to collect an ended script's files
STOP_GRACE_S = 20.0  # between SIGTERM and SIGKILL
KILLED_CODE = 128 + 9  # the exit code that a shell reports after SIGKILL
DISK_RESERVE_BYTES = 1024**3  # Scripts and downloads leave this much free, so that logs and records can be stored.
