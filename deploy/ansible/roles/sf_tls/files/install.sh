# Runs on a host. Puts CERTIFICATE and the key that request.sh made into use.
set -eu
umask 022
cd "$FOLDER"
exec 9<.
flock 9

getent group "$GROUP" || groupadd --system "$GROUP"
chgrp "$GROUP" key.pem.new
chmod 0640 key.pem.new
echo "$CA" >ca.pem.new
echo "$CERTIFICATE" >cert.pem.new
echo "$NAMES" >names.new
# A host with a wrong clock keeps its old certificate.
openssl verify -CAfile ca.pem.new cert.pem.new
if [ "$(openssl x509 -in cert.pem.new -noout -pubkey)" != "$(openssl pkey -in key.pem.new -pubout)" ]; then
    echo "another run has requested a certificate for $FOLDER meanwhile; run the playbook again" >&2
    exit 1
fi
# The roles restart a program when this copy changes. A successor in cert.pem needs no restart.
cp cert.pem.new issued.pem.new
# The successors have the old names and the old authority.
rm -rf last.pem stock
sync ./*.new
for file in ca.pem key.pem issued.pem cert.pem names; do
    mv "$file.new" "$file"
done
