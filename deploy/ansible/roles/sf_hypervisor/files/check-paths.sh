# Usage: INSTANCES_PATH BLOBS_PATH CONFIG DOMAINS. Fails if a path changes while guests have files in the old one.
# It touches neither path, because a mount may hang.
set -eu
config=$3 domains=$4

plain() { sed 's|//*|/|g; s|/$||'; }
configured() { sed -n "s/^$1='\(.*\)'$/\1/p" "$config" | plain; }

require_same() {
    old=$(configured "$1")
    if [ -n "$old" ] && [ "$old" != "$(echo "$2" | plain)" ]; then
        echo "$1 would change from $old to $2, but fleet moves no files, and this host has guests." \
            "Drain it first, or keep the path" >&2
        exit 1
    fi
}

[ -e "$config" ] || exit 0
instances=$(configured INSTANCES_PATH)
if [ -n "$instances" ] && grep -qsF "'$instances/" "$domains"/*.xml; then
    require_same INSTANCES_PATH "$1"
    require_same BLOBS_PATH "$2"
fi
