# shellcheck shell=bash
# The functions in which sets.rs describes certificates. NAME.pem and NAME.key are written to the current directory.
set -euo pipefail

# Extensions, separated by `;`.
CA='basicConstraints=critical,CA:TRUE'
HOST='subjectAltName=IP:127.0.0.1'
SERVER="$HOST;extendedKeyUsage=serverAuth"
CLIENT='extendedKeyUsage=clientAuth'

# key KIND NAME...: KIND is a curve, ed25519, ed448, or one of the slow keys in the parent directory.
key() {
    local name
    for name in "${@:2}"; do
        case $1 in
        rsa*) cp "../$1.key" "$name.key" ;;
        ed*) openssl genpkey -algorithm "$1" -out "$name.key" ;;
        *) openssl genpkey -algorithm EC -pkeyopt "ec_paramgen_curve:$1" -out "$name.key" ;;
        esac
    done
}

# The common name of the client is `root`. SUBJECT sets another subject, and MASK the string types of a subject.
request() {
    [[ -e $1.key ]] || key P-256 "$1"
    printf '[req]\ndistinguished_name=none\nstring_mask=%s\n[none]\n' "${MASK:-utf8only}" >request.cnf
    openssl req -config request.cnf -new -utf8 -multivalue-rdn -key "$1.key" -subj "${SUBJECT:-/CN=${1/client/root}}" -out "$1.csr"
}

# sign NAME ISSUER EXTENSIONS [OPTIONS OF x509...]: NAME signs itself if it is the ISSUER.
sign() {
    local issuer=(-CA "$2.pem" -CAkey "$2.key")
    [[ $1 != "$2" ]] || issuer=(-signkey "$1.key")
    [[ $1 == ca || $2 != ca ]] || ordinary ca
    request "$1"
    openssl x509 -req -in "$1.csr" "${issuer[@]}" -days 2 -extfile <(tr ';' '\n' <<<"$3" | tr '|' ';') -out "$1.pem" "${@:4}"
}

# root NAME [MORE EXTENSIONS] [OPTIONS OF x509...]
root() { sign "$1" "$1" "$CA;${2:-}" "${@:3}"; }

# both ISSUER MORE EXTENSIONS [OPTIONS OF x509...]: the certificates of server and client.
both() {
    sign server "$1" "$SERVER;$2" "${@:3}"
    sign client "$1" "$CLIENT;$2" "${@:3}"
}

# chain NAME...: appends these certificates to those of server and client.
chain() { cat "${@/%/.pem}" | tee -a server.pem >>client.pem; }

# version1 NAME ISSUER
version1() {
    local issuer=(-CA "$2.pem" -CAkey "$2.key") own=()
    [[ $1 != "$2" ]] || { issuer=() && own=(-signkey "$1.key"); }
    [[ $1 == ca ]] || ordinary ca
    request "$1"
    # OpenSSL 3.2 and later write version 1 only with -x509v1, which older versions do not have.
    openssl req -config request.cnf -x509v1 -in "$1.csr" -key "$1.key" "${issuer[@]}" -days 2 -out "$1.pem" ||
        openssl x509 -req -in "$1.csr" "${issuer[@]}" "${own[@]}" -days 2 -out "$1.pem"
    [[ $(openssl x509 -in "$1.pem" -noout -text) == *'Version: 1 '* ]]
}

# database [MORE SETTINGS]: an empty database of `openssl ca`.
database() {
    : >index
    echo 01 >number
    printf '[ca]\ndefault_ca=a\n[any]\ncommonName=optional\n[a]\ndatabase=index\ncrlnumber=number\nrand_serial=yes\nserial=serial
new_certs_dir=.\npolicy=any\ndefault_md=sha256\ndefault_crl_days=2\n%b\n' "${1:-}" >database.cnf
}

# dated NAME ISSUER EXTENSIONS START END
dated() {
    local issuer=(-cert "$2.pem")
    [[ $1 != "$2" ]] || issuer=(-selfsign)
    [[ $1 == ca || $2 != ca ]] || ordinary ca
    request "$1"
    database
    openssl ca -batch -notext -config database.cnf "${issuer[@]}" -keyfile "$2.key" -in "$1.csr" -out "$1.pem" \
        -extfile <(tr ';' '\n' <<<"$3") -startdate "$4" -enddate "$5"
}

# list ISSUER [REVOKED NAME...]: appends a revocation list in DER to the file `list`. POINT is its distribution point.
list() {
    local name options=(-config database.cnf -cert "$1.pem" -keyfile "$1.key")
    database "${POINT:+crl_extensions=e\n[e]\nissuingDistributionPoint=critical,@p\n[p]\nfullname=URI:$POINT}"
    for name in "${@:2}"; do openssl ca "${options[@]}" -revoke "$name.pem"; done
    openssl ca "${options[@]}" -gencrl | openssl crl -outform der >>list
}

# trust NAME...: what member and client trust.
trust() { cat "${@/%/.pem}" >trusted.pem; }

# ordinary NAME [EXTENSIONS]: makes ca, server or client unless it exists. Copies that of the parent directory if it fits.
ordinary() {
    if [[ -e $1.pem ]]; then
        return
    elif [[ ! -e $1.key ]] && { [[ $1 == ca ]] || { ordinary ca && cmp -s ca.pem ../ca.pem; }; }; then
        cp "../$1.pem" "../$1.key" .
    else
        SUBJECT='' MASK='' sign "$1" ca "${2:-$CA}"
    fi
}

# Makes the files that a set has left out.
complete() {
    ordinary server "$SERVER"
    ordinary client "$CLIENT"
    [[ -e trusted.pem ]] || { ordinary ca && trust ca; }
}
