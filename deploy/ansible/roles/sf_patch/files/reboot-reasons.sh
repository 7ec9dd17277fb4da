# Prints why the host needs a reboot, or nothing. It reads only the host's state, so an interruption loses no reason.
set -eu
[ ! -e /run/reboot-required ] || echo '/run/reboot-required exists'

# Debian's kernels do not create that file, and an update can keep the kernel's name. Microcode changes only the initrd.
# dpkg keeps a file's modification time, hence the time of the status change.
booted=$(TZ=UTC systemctl show --value --property=UserspaceTimestamp)
find /boot -maxdepth 1 \( -name 'vmlinu[xz]-*' -o -name 'initrd.img-*' \) -newerct "$booted" \
  -printf '%p has changed since the boot\n'

if grep -qsE ' r-xp .* /(usr|lib|s?bin)/.* \(deleted\)$' /proc/[0-9]*/maps; then
  echo 'a process runs a program or library that has been replaced'
fi

# needrestart also knows the modules of Python and Perl. These options only list.
if command -v needrestart >/dev/null; then
  needrestart -b -l -r l </dev/null | sed -n 's/^NEEDRESTART-SVC: \(.*\)/needrestart finds outdated code in \1/p'
fi
