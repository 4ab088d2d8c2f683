# The first process of the sandbox. Runs the test in "$@", and cleans up however that ends.
# When this shell exits, the kernel ends the other processes, and the mounts and the network go with them.
[ $$ = 1 ] && mount -t tmpfs run /run && mount -t tmpfs shm /dev/shm || exit 1

"$@" &
test=$!
# Standard input ends when the test outside dies.
exec 3<&0
{ cat <&3; kill -KILL $test; } &
wait $test
code=$?

for disk in /run/disk-*; do
  # A process that waits for a frozen disk cannot be killed.
  mountpoint -q "$disk" && fsfreeze --unfreeze "$disk"
done 2>/dev/null
exit $code
