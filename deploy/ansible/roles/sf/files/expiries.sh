# Runs on a host: expiries.sh FOLDER...
# Prints the first expiry of the certificates and of the authorities that sf_tls has put there, in seconds since 1970.
# A certificate with successors counts with the last of them.
set -eu

first_expiry() {
    name=$1
    shift
    first=null
    for folder; do
        file=$folder/$name
        [ "$name" != cert.pem ] || [ ! -e "$folder/last.pem" ] || file=$folder/last.pem
        [ -e "$file" ] || continue
        # This reads the file's first certificate. During a rotation, that is the older authority.
        end=$(openssl x509 -in "$file" -noout -enddate) || exit
        seconds=$(date -d "${end#*=}" +%s) || exit
        if [ "$first" = null ] || [ "$seconds" -lt "$first" ]; then
            first=$seconds
        fi
    done
    echo "$first"
}

certificate=$(first_expiry cert.pem "$@")
authority=$(first_expiry ca.pem "$@")
echo "{\"certificate\": $certificate, \"authority\": $authority}"
