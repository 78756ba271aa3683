# shellcheck shell=bash disable=SC2119,SC2120
# The functions of setups.txt. They work in the current directory, and share keys through its parent.

CA='basicConstraints=critical,CA:TRUE keyUsage=keyCertSign'
export PAST='-startdate 20000101000000Z -enddate 20010101000000Z'
export FUTURE='-startdate 22000101000000Z -enddate 22010101000000Z'
export PSS='-sigopt rsa_padding_mode:pss -sigopt rsa_pss_saltlen'

# key NAME KIND: writes NAME.key and NAME.csr.
key() {
    local shared="../$1-$2" options
    case $2 in
        rsa*) options=("${2%:*}" -pkeyopt "rsa_keygen_bits:${2#*:}") ;;
        ed*) options=("$2") ;;
        *) options=(ec -pkeyopt "ec_paramgen_curve:$2") ;;
    esac
    [ -e "$shared.key" ] ||
        openssl req -new -newkey "${options[@]}" -nodes -subj /CN=any -keyout "$shared.key" -out "$shared.csr"
    ln -sf "$shared.key" "$1.key"
    ln -sf "$shared.csr" "$1.csr"
}

# issue NAME ISSUER EXTENSIONS [OPTION...]: writes NAME.crt. A later extension or option replaces an earlier one.
issue() {
    local signer=(-cert "$2.crt")
    [ "$1" != "$2" ] || signer=(-selfsign)
    [ -e "$1.key" ] || key "$1" P-256
    : >index
    printf '%s\n' '[ca]' default_ca=own '[own]' database=index new_certs_dir=. serial=serial policy=policy \
        ${3:+x509_extensions=extensions} '[policy]' O=optional CN=optional emailAddress=optional \
        '[example]' O=EXAMPLE '[other]' O=Other '[extensions]' "${3// /$'\n'}" >config
    openssl ca -batch -notext -config config -rand_serial -days 30 -md sha256 -subj "/O=Example/CN=$1" \
        "${signer[@]}" -keyfile "$2.key" -in "$1.csr" -out "$1.crt" "${@:4}"
}

# Each of the next three takes [EXTENSIONS [OPTION...]], and first makes its issuer if that is missing.
root() { issue root root "$CA $1" "${@:2}"; }
mid() {
    [ -e root.crt ] || root
    issue mid root "$CA $1" "${@:2}"
}
leaf() {
    [ -e mid.crt ] || mid
    issue leaf mid "basicConstraints=CA:FALSE $1" "${@:2}"
}

# constrained CONSTRAINT NAMES [OPTION...]
constrained() {
    mid "nameConstraints=critical,$1"
    leaf "${2:+subjectAltName=$2}" "${@:3}"
}

# convert COMMAND [OPTION...]: rewrites the leaf's key.
convert() {
    leaf
    openssl "$@" -in leaf.key -out key -passout pass:secret
}

sends() { cat "${@/%/.crt}" >chain; }
lists() { cat "${@/%/.crt}" >cas; }

# Makes what a setup has left out.
finish() {
    [ -e leaf.crt ] || leaf
    [ -e chain ] || sends leaf mid
    [ -e cas ] || lists root
    [ -e key ] || ln -s leaf.key key
    [ -e trusted ] || ln -s root.crt trusted
    sed '1,/END CERTIFICATE/d' chain >rest
}
