# Usage: KERNELS FOLDER. Fails unless the folder has room for so many more kernels, judged by its largest files.
set -eu
largest_kb() {
  find "$1" -maxdepth 1 -type f -name "$2" -printf '%s\n' | awk '$1 > max {max = $1} END {printf "%d", max / 1024}'
}
kernel_kb=$(largest_kb "$2" 'vmlinu[xz]-*')
map_kb=$(largest_kb "$2" 'System.map-*')
initrd_kb=$(largest_kb "$2" 'initrd.img-*')
# update-initramfs writes a new initrd beside the file that it replaces.
needed_kb=$(($1 * (kernel_kb + map_kb + initrd_kb) + initrd_kb))
free_kb=$(df -k --output=avail "$2" | tail -n 1)
if ((free_kb < needed_kb)); then
  echo "$2 has $((free_kb / 1024)) MiB free, and the upgrade needs about $((needed_kb / 1024)) MiB;" \
    'remove old kernels, for example with `apt-get autoremove --purge`' >&2
  exit 1
fi
