"""The sandboxed worker process and the pipe to it; `python -m cyxnode.executor.sandbox`."""
