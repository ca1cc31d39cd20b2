# Starts systemd as process 1 of the container's namespaces.
set -e
mount -t cgroup2 none /sys/fs/cgroup
mount -t tmpfs -o mode=755 none /run
mount -t tmpfs none /tmp
# bubblewrap can mount its own /proc only while one exists of which no part is covered.
mkdir -m 700 /run/whole /run/whole/proc
mount -t proc proc /run/whole/proc
mount --bind -o ro /proc/sys /proc/sys
exec env -i container=other /usr/lib/systemd/systemd
