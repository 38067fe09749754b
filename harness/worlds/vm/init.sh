#!/bin/sh
# The first process of the emulated machine. Starts the Docker engine. After a pause, starts the program that runs
# tests. The machine is saved during each pause.
export PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin HOME=/root PYTHONPATH=/opt/sunder/machine:/opt/sunder/code
export DOCKER_RAMDISK=yes # the root is an initial file system, which runc cannot replace with pivot_root

mkdir -p /proc /sys /dev
mount -t proc none /proc
mount -t sysfs none /sys
mount -t devtmpfs none /dev
mkdir -p /dev/pts /dev/shm
mount -t devpts none /dev/pts
for folder in /dev/shm /run /tmp; do mount -t tmpfs none $folder; done
mount -t cgroup2 none /sys/fs/cgroup
mount -o remount,size=90% /
modprobe -a $(cat /opt/sunder/modules)
ip link set lo up
echo "127.0.0.1 localhost" >/etc/hosts
hostname machine

(cd /var/lib/docker && setfattr --restore=/opt/sunder/attributes)
. /opt/sunder/engine.sh
# Fill the free memory with zeros, which need no space in the saved state.
mount -t tmpfs -o size=100% none /mnt
head -c "$(awk '/^MemFree/ { print $2 - 200000 }' /proc/meminfo)K" /dev/zero >/mnt/zeros
umount /mnt
python3 /opt/sunder/ports.py

mkdir -p /opt/sunder/code
python3 /opt/sunder/ports.py code | tar -xz -C /opt/sunder/code
python3 -m sunder.harness.worlds.vm.guest
echo "sunder has ended with status $?"
sleep 1
echo o >/proc/sysrq-trigger
sleep 10
