# Runs on a host. Prints nothing if the certificate in FOLDER is good; else makes a key and prints its signing request.
set -eu

if [ -d "$FOLDER" ]; then
    # The timer must not switch between the checks.
    exec 9<"$FOLDER"
    flock 9
    # stored(0.4.0): it kept no such copy.
    if ! "$CHECK" && [ -e "$FOLDER/cert.pem" ] && [ ! -e "$FOLDER/issued.pem" ]; then
        cp -p "$FOLDER/cert.pem" "$FOLDER/issued.pem"
    fi
fi

# A controller without the secrets would otherwise make a second authority and split the fleet.
if [ -e "$FOLDER/ca.pem" ] && [ "$(cat "$FOLDER/ca.pem")" != "$CA" ]; then
    if ! "$NEW_CA" && ! echo "$CA" | openssl verify -no_check_time -trusted /dev/stdin "$FOLDER/cert.pem" >&2; then
        echo "sf_secrets_dir lacks the authority of $FOLDER/ca.pem: restore it, or set sf_tls_new_ca=true" >&2
        exit 1
    fi
    RENEW=true
fi
# The timer has switched, but a reload fails. A new certificate makes the roles restart the programs.
if [ -e "$FOLDER/last.pem" ] && ! cmp -s "$FOLDER/cert.pem" "$FOLDER/issued.pem" &&
    ! cmp -s "$FOLDER/cert.pem" "$FOLDER/loaded.pem"; then
    RENEW=true
fi
if ! "$RENEW" && [ -e "$FOLDER/names" ] && [ "$(cat "$FOLDER/names")" = "$NAMES" ] &&
    openssl verify -CAfile "$FOLDER/ca.pem" -attime $(($(date +%s) + RENEW_SECONDS)) "$FOLDER/cert.pem" >&2 &&
    [ "$(openssl x509 -in "$FOLDER/cert.pem" -noout -pubkey)" = "$(openssl pkey -in "$FOLDER/key.pem" -pubout)" ]; then
    exit
fi
if "$CHECK"; then
    echo "$FOLDER needs a new certificate"
    exit
fi

command -v openssl >&2 || { apt-get update && apt-get install --yes openssl; } </dev/null >&2
umask 022
mkdir -p "$FOLDER"
umask 077
openssl req -new -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -subj /O=fleet -keyout "$FOLDER/key.pem.new"
