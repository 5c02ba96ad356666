#!/bin/busybox sh
# The first process of a guest.  On the second serial line it takes a script a line, and answers with a line of exit
# status and output.  Scripts and output are in base64.
/bin/busybox --install -s /usr/bin
export PATH=/usr/sbin:/usr/bin HOME=/root
mkdir -p /proc /sys /dev /run /mnt /root /tmp /var
mount -t devtmpfs none /dev
mount -t proc none /proc
mount -t sysfs none /sys
mkdir /dev/shm
chmod 1777 /tmp /dev/shm
ln -s /run /var/run
ln -s /proc/mounts /etc/mtab
hostname -F /etc/hostname

for module in /modules/*; do
    insmod "$module"
done
ip link set dev lo up
ip link set dev eth0 up
ip address add dev eth0 10.0.2.15/24

exec 3<>/dev/ttyS1
stty raw -echo 115200 <&3
echo ready >&3
# This process inherits all orphans, and `read` forgets what it has read when one ends.  A subshell inherits none.
(
    turn=0
    while read -r line <&3; do
        script=/run/script$((turn += 1))  # new files each time: what runs in the background keeps the old ones
        echo "$line" | base64 -d >$script
        dash -e $script </dev/null >$script.out 2>&1 3>&-
        echo "$? $(base64 -w 0 $script.out)" >&3
    done
)
