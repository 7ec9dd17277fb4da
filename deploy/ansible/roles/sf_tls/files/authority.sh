# Runs on the controller: authority.sh AUTHORITY ((sign | successors) HOST NAMES SECONDS | trust | issue | finish)
# AUTHORITY.key holds the key and certificate that sign. AUTHORITY.pem holds the certificates that hosts trust.
set -eu
authority=$1 action=$2 host=${3-} names=${4-} lifetime=${5-}
umask 077
mkdir -p "${authority%/*}"
work=$(mktemp -d "$authority.XXXXXX")
trap 'rm -r "$work"' EXIT
cd "$work"

touch index
cat >config <<END
[fleet]
database = index
new_certs_dir = .
rand_serial = yes
unique_subject = no
default_md = sha256
policy = policy
[policy]
organizationName = supplied
commonName = supplied
[authority]
basicConstraints = critical, CA:true, pathlen:0
keyUsage = critical, keyCertSign, cRLSign
subjectKeyIdentifier = hash
[host]
basicConstraints = critical, CA:false
# libvirt demands keyEncipherment, also of an elliptic curve key.
keyUsage = critical, digitalSignature, keyEncipherment
extendedKeyUsage = serverAuth, clientAuth
authorityKeyIdentifier = keyid
subjectAltName = $names
END

# START END OPTION...
sign() {
    not_before=$(date -u -d "@$1" +%Y%m%d%H%M%SZ)
    not_after=$(date -u -d "@$2" +%Y%m%d%H%M%SZ)
    shift 2
    openssl ca -batch -notext -config config -name fleet -startdate "$not_before" -enddate "$not_after" "$@"
}

# START END. Only the public key comes from the request, so a host cannot choose its names.
sign_request() {
    sign "$1" "$2" -keyfile "$authority.key" -cert "$authority.key" -in request -extensions host \
        -subj "/O=fleet/CN=$host" >signed
    # For register.py.
    serial=$(openssl x509 -in signed -noout -serial)
    issuer=$(openssl x509 -in signed -noout -issuer_hash)
    echo "$host ${serial#*=} $issuer" >>"$authority.issued"
    cat signed
}

# Certificates are backdated, because a host's clock may be behind.
now=$(date +%s)
backdating=3600

create() {
    openssl req -new -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -keyout key -out request \
        -subj "/O=fleet/CN=fleet ${authority##*/} $(openssl rand -hex 4)"
    sign $((now - backdating)) $((now + 7300 * 86400)) -selfsign -keyfile key -in request -extensions authority \
        -out certificate
    cat certificate >>"$authority.pem"
    cat certificate >>key
    mv key "$1"
}

# Ansible runs this for several hosts at once.
exec 9<"${authority%/*}"
flock 9
if [ "$action" = sign ] && [ ! -e "$authority.pem" ] && [ ! -e "$authority.key" ]; then
    create "$authority.key"
fi
for file in "$authority.key" "$authority.pem"; do
    [ -e "$file" ] || { echo "$file is missing" >&2 && exit 1; }
done

authority_date=$(openssl x509 -in "$authority.key" -noout -enddate)
authority_end=$(date -d "${authority_date#*=}" +%s)

case $action in
sign)
    cat >request
    start=$((now - (lifetime / 10 < backdating ? lifetime / 10 : backdating)))
    sign_request $start $((start + lifetime < authority_end ? start + lifetime : authority_end))
    ;;
successors)
    # Turns each line START END REQUEST into START END CERTIFICATE. The host proposes the times, so they are checked.
    while read -r start end request || [ -n "$start" ]; do
        if ! { [ "$start" -gt 0 ] && [ "$end" -le "$authority_end" ] && [ $((end - start)) -le "$lifetime" ]; }; then
            echo "$host asks for a certificate that lasts longer than sf_tls_days, or than its authority" >&2
            exit 1
        fi
        echo "$request" | base64 -d | openssl req -inform DER -out request
        sign_request "$start" "$end" >certificate
        echo "$start $end $(openssl x509 -in certificate -outform DER | base64 -w 0)"
    done
    ;;
trust) [ -e "$authority.next" ] || create "$authority.next" ;;
issue) [ ! -e "$authority.next" ] || mv "$authority.next" "$authority.key" ;;
finish)
    rm -f "$authority.next"
    openssl x509 -in "$authority.key" -out certificate
    mv certificate "$authority.pem"
    ;;
esac
