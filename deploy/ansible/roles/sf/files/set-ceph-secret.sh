# KEY_FILE. Gives libvirt the key with which QEMU opens RBD images, and prints a line if the secret is new.
set -eu
uuid=5f1ee7ce-9b0d-4c6a-8a57-3d2f0c1e7b42

if ! virsh secret-dumpxml $uuid >/dev/null 2>&1; then
    virsh secret-define /dev/stdin <<END
<secret ephemeral="no" private="yes">
  <uuid>$uuid</uuid>
  <usage type="ceph"><name>fleet</name></usage>
</secret>
END
fi
# libvirt does not show a private value, so it cannot be compared.
virsh secret-set-value $uuid --file "$1" >/dev/null
