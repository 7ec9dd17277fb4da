# shellcheck shell=sh
# Runs on a host. Prints SERIAL ISSUER for the certificate in FOLDER, and for each of its successors.
for certificate in "$FOLDER/cert.pem" "$FOLDER"/stock/*.pem; do
    [ -e "$certificate" ] || continue
    openssl x509 -in "$certificate" -noout -serial -issuer_hash | sed 's/^serial=//' | paste -s -d ' ' -
done
