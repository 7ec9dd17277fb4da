# Usage: DOMAINS. Lets the group read the disks of fleet's guests on this host, and prints those that it has changed.
set -eu

for domain in "$1"/*.xml; do
    [ -e "$domain" ] || continue
    grep -q urn:fleet:instance "$domain" || continue
    uuid=$(sed -n 's|^ *<uuid>\(.*\)</uuid>$|\1|p' "$domain")
    sed -n "s|^ *<source file='\([^']*\)'.*|\1|p" "$domain" | while read -r disk; do
        case $disk in
        */"$uuid"/disk.* | */"$uuid"/data.*.qcow2)
            # The disk is absent if its pool is not mounted, or if the guest was evacuated and deleted.
            [ ! -e "$disk" ] || find "$disk" -type f ! -perm -g=r -exec chmod g+r {} \; -print
            ;;
        esac
    done
done
