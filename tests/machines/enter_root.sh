#!/bin/bash
# Usage, in a private mount namespace: enter_root.sh ROOT [HOST_PATH PATH_IN_ROOT]... -- COMMAND...
# Runs COMMAND with the folder ROOT as its file system. The host's paths are mounted read-only.
set -eu
mount --bind "$1" "$1"
cd "$1"
shift
mount -t proc proc proc
mount -t sysfs -o ro sys sys
mount -t tmpfs -o mode=755 dev dev
cp -a /dev/{null,zero,full,random,urandom,tty,fd,stdin,stdout,stderr} dev/
mkdir -m 1777 dev/shm dev/pts
mount -t devpts -o newinstance,ptmxmode=666 pts dev/pts
ln -s pts/ptmx dev/ptmx
while [ "$1" != -- ]; do
    if [ -d "$1" ]; then mkdir -p ".$2"; else touch ".$2"; fi
    mount --bind -o ro "$1" ".$2"
    shift 2
done
shift
pivot_root . mnt # after a chroot, the kernel would refuse bubblewrap its user namespace
hash -r
umount -l /mnt
exec env -i HOME=/root LANG=C.UTF-8 PATH=/usr/bin:/usr/sbin "$@"
