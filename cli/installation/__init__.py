"""Updates and removes the installation that this interpreter belongs to, for `install.py --update` and `--uninstall`.

This code may come from a newer checkout than the installed release, and its own files are replaced while it runs. So it
imports all its modules at the start, and works without cyxnode's dependencies.
"""
