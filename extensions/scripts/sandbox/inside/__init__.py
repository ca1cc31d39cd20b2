"""The code that runs inside a script's sandbox. It imports nothing else of cyxnode, which is not mounted there."""

JOB_FOLDER = "/job"
HOME = "/home/job"
CACHE = "/cache"
JOB_ENVIRONMENT = f"{HOME}/.venv"
ENVIRONMENT_RECORD = ".environments/record.txt"  # below HOME
UPGRADE_RECORD = "# The versions are to be chosen anew.\n"  # what `job rerun --upgrade` sends as the earlier record
MESSAGE_MAX_BYTES = 65_536  # between the node and a program inside
TERMINAL_SIZE = (40, 100)  # rows and columns
