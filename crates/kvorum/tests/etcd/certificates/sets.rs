//! The sets of certificates, in the functions of `make.sh`, and what etcd and kvorum do with each.

use Expected::*;

/// `words` are in the error or the log of kvorum. `listed` is in docs/reference/etcd.md, where that explains the difference.
#[derive(Clone, Copy, Debug)]
pub enum Expected {
    Served,
    /// Served, and the client is the user `root`.
    ServedAsRoot,
    /// Served, but the client is another user.
    ServedNotAsRoot,
    /// Both refuse, kvorum with these words.
    Refused(&'static str),
    /// Only kvorum refuses: `words` and `listed`.
    OnlyEtcd(&'static str, &'static str),
    /// Only etcd refuses: `listed`.
    OnlyKvorum(&'static str),
}

/// The name, the script and the result. A script can write more flags of the members to the file `flags`.
pub type Set = (&'static str, &'static str, Expected);

/// A member has `server` and trusts `trusted`. A client has `client` and trusts the same.
#[rustfmt::skip]
pub const CLIENTS: &[Set] = &[
    // Keys.
    ("P-256", "", ServedAsRoot),
    ("P-384", "key P-384 ca server client; both ca '' -sha384", Served),
    ("P-521", "key P-521 ca server client; both ca '' -sha512", Served),
    ("P-521 with SHA-256", "key P-521 ca server client", Served),
    ("P-521 in TLS 1.2", "key P-521 ca server client; echo --tls-max-version=TLS1.2 >flags", Served),
    ("Ed25519", "key ed25519 ca server client", Served),
    ("RSA 2048", "key rsa2048 ca server client", Served),
    ("RSA in TLS 1.2", "key rsa2048 server client; echo --tls-max-version=TLS1.2 >flags", Served),
    ("RSA above 4096", "key rsa-large ca server client", Served),
    ("RSA with the exponent 3", "key rsa-exponent-3 ca server client", Served),
    ("three kinds of keys", "key rsa2048 ca; key ed25519 server; key P-384 client", Served),
    ("server with RSA 1024", "key rsa1024 server",
        OnlyEtcd("server.key: has an RSA key with 1024 bits, which is weak; create another key with `openssl genrsa", "2048")),
    ("client with RSA 1024", "key rsa1024 client", OnlyEtcd("`root` has an RSA key with 1024 bits, which is weak", "2048")),
    ("authority with RSA 1024", "key rsa1024 ca", OnlyEtcd("trusted.pem: `ca` has an RSA key with 1024 bits", "2048")),
    ("intermediate with RSA 1024", "key rsa1024 mid; sign mid ca $CA; both mid ''; chain mid",
        OnlyEtcd("`mid` has an RSA key with 1024 bits", "2048")),
    ("unused authority with RSA 1024", "key rsa1024 old; root old; root ca; trust old ca", Served),
    ("authority on P-224", "key P-224 ca", OnlyEtcd("`ca` has an ECDSA key on P-224, which is weak", "P-224")),
    ("RSA with three primes", "key rsa-three-primes server", OnlyEtcd("more than two primes", "two primes")),
    ("secp256k1", "key secp256k1 server", Refused("server.key: has an ECDSA key on secp256k1")),
    ("Ed448", "key ed448 server", Refused("server.key: has an Ed448 key")),
    ("key of the type RSA-PSS", "key rsa-pss server", Refused("server.key: has a key of the type RSA-PSS")),
    ("explicit curve", "openssl ecparam -name prime256v1 -genkey -param_enc explicit -out server.key",
        Refused("explicit curve parameters")),

    // Signatures.
    ("P-256 with SHA-512", "both ca '' -sha512", Served),
    ("P-384 with SHA-512", "key P-384 ca; both ca '' -sha512", Served),
    ("RSA with SHA-512", "key rsa2048 ca; both ca '' -sha512", Served),
    ("RSA-PSS", "key rsa2048 ca; both ca '' -sigopt rsa_padding_mode:pss -sigopt rsa_pss_saltlen:digest", Served),
    ("RSA-PSS with a long salt", "key rsa2048 ca; sign client ca $CLIENT -sigopt rsa_padding_mode:pss -sigopt rsa_pss_saltlen:max",
        Refused("is signed with RSA-PSS with a salt")),
    ("root with SHA-1", "key rsa2048 ca; root ca '' -sha1", Served),
    ("client with SHA-1", "sign client ca $CLIENT -sha1", Refused("client.pem: is signed with SHA-1, which is weak")),
    ("server with MD5", "key rsa2048 ca; sign server ca $SERVER -md5", Refused("server.pem: is signed with MD5, which is weak")),
    ("intermediate with SHA-1", "sign mid ca $CA -sha1; both mid ''; chain mid", Refused("`mid` is signed with SHA-1")),
    ("SHA-1, repaired as advised",
        r#"sign server ca $SERVER -sha1; complete
           advice=$("$KVORUM" get a --cacert ca.pem --cert server.pem --key server.key 2>&1 | cut -s -d'`' -f2) || true
           advice=${advice/CA_FILE/ca.pem}; advice=${advice/ITS_KEY/server.key}
           eval "${advice/CA_KEY/ca.key}"; mv server.pem.new server.pem"#, Served),

    // Files.
    ("key in PKCS#1", "key rsa2048 a; openssl rsa -traditional -in a.key -out server.key", Served),
    ("key in SEC1 after its parameters", "openssl ecparam -name prime256v1 -genkey -out server.key", Served),
    ("key without its public part", "key P-256 a; openssl ec -in a.key -no_public -out server.key", Served),
    ("PKCS#8 labelled as RSA", "key rsa2048 server client; complete; sed -i 's/PRIVATE/RSA &/' server.key client.key", Served),
    ("PKCS#1 labelled as PKCS#8", "key rsa2048 server; complete; openssl rsa -traditional -in ../rsa2048.key | sed 's/RSA PRIV/PRIV/' >server.key", Served),
    ("SEC1 with another label", "openssl ecparam -name secp384r1 -genkey -noout -out server.key; complete; sed -i 's/EC PRIV/ECDSA PRIV/' server.key", Served),
    ("authority with an old label", "complete; sed -i 's/ CERTIFICATE/ X509&/' trusted.pem", Served),
    ("text that begins with 0", "complete; sed -i '1i 0 s:CN = name' server.pem server.key trusted.pem", Served),
    ("key and certificate in one file", "complete; cat server.key server.pem >a; cp a server.key; cp a server.pem", Served),
    ("key of another certificate", "complete; key P-256 server", Refused("server.key: does not belong to the certificate")),
    ("key with a password", "complete; openssl pkey -in server.key -aes256 -passout pass:a -out a; mv a server.key",
        Refused("`openssl pkey -in server.key -out server.key.new`")),
    ("key with a password in its header", "complete; openssl ec -in server.key -aes256 -passout pass:a -out a; mv a server.key",
        Refused("server.key: is protected by a password")),
    ("PKCS#12", "complete; openssl pkcs12 -export -in server.pem -inkey server.key -passout pass: -out a; mv a server.pem",
        Refused("`openssl pkcs12 -nodes -in server.pem -out server.pem.pem`")),
    ("DER", "complete; openssl x509 -in server.pem -outform der -out a; mv a server.pem", OnlyKvorum("DER")),
    ("authority before the certificate", "complete; cat ca.pem server.pem >a; mv a server.pem", OnlyKvorum("any order")),

    // Versions, and certificates that are their own authority.
    ("client of version 1", "version1 client ca", ServedAsRoot),
    ("client of version 1 in TLS 1.2", "version1 client ca; echo --tls-max-version=TLS1.2 >flags", Served),
    ("root of version 1", "version1 ca ca", Served),
    ("intermediate of version 1", "version1 mid ca; both mid ''; chain mid", Refused("may not sign others")),
    ("server of version 1", "version1 server ca", Refused("is not for 127.0.0.1, but for no host")),
    ("CA:TRUE on server and client", "both ca $CA", Served),
    ("one certificate for all", "root ca $HOST; for a in server client; do cp ca.pem $a.pem; cp ca.key $a.key; done", Served),
    ("self-signed and trusted", "sign server server $SERVER; sign client client $CLIENT; trust server client", ServedAsRoot),
    ("trusted without their authority", "both ca ''; trust server client", Served),
    ("self-signed, trusted, version 1", "version1 client client; trust ca client", Served),
    ("self-signed and not trusted", "sign client client $CLIENT", Refused("unknown authority")),
    ("trusted but expired", "root ca; dated client client $CLIENT 20200101000000Z 20210101000000Z; trust ca client", Refused("the certificate expired on 2021")),
    ("trusted but for servers", "root ca; sign client client $SERVER; trust ca client", Refused("is not for clients")),
    ("signed by a trusted client", "sign alice ca $CLIENT; sign client alice $CLIENT; trust ca alice", Refused("`alice` may not sign certificates")),

    // Chains.
    ("two intermediates and the root", "sign a ca $CA; sign b a $CA; both b ''; chain a b ca", Served),
    ("intermediate as authority", "sign mid ca $CA; both mid ''; trust mid", Served),
    ("missing intermediate", "sign mid ca $CA; sign client mid $CLIENT", Refused("unknown authority")),
    ("seven intermediates", "up=ca; for a in 1 2 3 4 5 6 7; do sign m$a $up $CA; up=m$a; done; both m7 ''; chain m{1..7}",
        OnlyEtcd("more than 6 intermediate", "6 intermediate")),
    ("signed by a client", "sign alice ca $CLIENT; sign client alice $CLIENT; cat alice.pem >>client.pem", Refused("may not sign others")),
    ("intermediate without keyCertSign", r#"sign mid ca "$CA;keyUsage=digitalSignature"; both mid ''; chain mid"#, Refused("`mid` may not sign")),
    ("path too long for the root", "sign ca ca $CA,pathlen:0; sign mid ca $CA; both mid ''; chain mid", Refused("pathlen")),
    ("path too long for an intermediate", "sign a ca $CA,pathlen:0; sign b a $CA; both b $CA; chain b a", Refused("pathlen")),
    ("two authorities of one name", "SUBJECT=/CN=ca root old; root ca; trust old ca", Served),
    ("other authority of the same name", "SUBJECT=/CN=ca root other; sign client other $CLIENT", Refused("another CA of the same name")),

    // Dates and serial numbers.
    ("expired server", "dated server ca $SERVER 20200101000000Z 20210101000000Z", Refused("the certificate expired on 2021")),
    ("client that is not valid yet", "dated client ca $CLIENT 20980101000000Z 20990101000000Z", Refused("the certificate is not valid before 2098")),
    ("expired root", "dated ca ca $CA 20200101000000Z 20210101000000Z", Refused("its CA `ca` expired on 2021")),
    ("expired root beside its renewal", "dated ca ca $CA 20200101000000Z 20210101000000Z; mv ca.pem old.pem; root ca; trust old ca", Served),
    ("valid from 1960 to 9999", "dated client ca $CLIENT 19600101000000Z 99991231235959Z", Served),
    ("serial number 0", "sign client ca $CLIENT -set_serial 0", Served),
    ("negative serial number", "sign client ca $CLIENT -set_serial -5", OnlyKvorum("negative")),

    // Extensions.
    ("no extended key usage", "sign server ca $HOST; sign client ca keyUsage=critical,digitalSignature", Served),
    ("any extended key usage", r#"any=extendedKeyUsage=critical,anyExtendedKeyUsage
        sign mid ca "$CA;$any"; sign server mid "$HOST;$any"; sign client mid $any; chain mid"#, Served),
    ("key usage without signatures", "both ca keyUsage=critical,keyEncipherment", Served),
    ("client with a server's usage", "sign client ca $SERVER", Refused("is not for clients")),
    ("server with a client's usage", r#"sign server ca "$HOST;$CLIENT""#, Refused("is not for servers")),
    ("root for servers only", "root ca extendedKeyUsage=serverAuth", Refused("its CA `ca` is not for clients")),
    ("critical policies", "both ca certificatePolicies=critical,1.2.3.4", Served),
    ("critical policy extensions of an intermediate", r#"p='policyMappings=critical,1.2.3.4:1.2.3.5;inhibitAnyPolicy=critical,0'
        sign mid ca "$CA;$p;policyConstraints=critical,inhibitPolicyMapping:0"; both mid ''; chain mid"#, Served),
    ("required policy", r#"p=certificatePolicies=1.2.3.4
        sign mid ca "$CA;$p;policyConstraints=critical,requireExplicitPolicy:0"; both mid $p; chain mid"#,
        OnlyEtcd("critical extension", "requireExplicitPolicy")),
    ("unknown extension", "both ca 1.2.3.4=ASN1:NULL", Served),
    ("unknown critical extension", r#"sign client ca "$CA;1.2.3.4=critical,ASN1:NULL""#, Refused("critical extension")),
    ("unknown critical extension of the root", "root ca 1.2.3.4=critical,ASN1:NULL", OnlyKvorum("critical extension")),

    // Hosts and name constraints.
    ("other address", "sign server ca subjectAltName=IP:127.0.0.2", Refused("is not for 127.0.0.1, but for 127.0.0.2")),
    ("host only in the common name", "SUBJECT=/CN=127.0.0.1 sign server ca extendedKeyUsage=serverAuth", Refused("but for no host")),
    ("names of all kinds", "both ca 'subjectAltName=critical,DNS:a_b,DNS:*.store,email:a@b.c,URI:spiffe://a/b,RID:1.2.3,IP:::1,IP:127.0.0.1'", Served),
    ("short wildcard", "sign client ca 'subjectAltName=DNS:*.store'; echo --client-cert-allowed-hostname=pod-0.store >flags", Served),
    ("wildcard for two labels", "sign client ca 'subjectAltName=DNS:*.store'; echo --client-cert-allowed-hostname=a.b.store >flags",
        Refused("is not for a.b.store, but for *.store")),
    ("wildcard as the allowed host", "sign client ca 'subjectAltName=DNS:*.a.store'; echo '--client-cert-allowed-hostname=*.a.store' >flags", Served),
    ("permitted names", "root ca 'nameConstraints=critical,permitted|DNS:store,permitted|email:a.org,permitted|URI:a.org'
        sign client ca 'subjectAltName=DNS:b.store,DNS:*.store,email:me@a.org,URI:spiffe://a.org/me'", Served),
    ("only a permitted address of e-mail", r#"sign mid ca "$CA;nameConstraints=permitted|email:a.org"
        sign client mid subjectAltName=email:me@a.org; cat mid.pem >>client.pem"#, Served),
    ("host that is not permitted", r#"root ca 'nameConstraints=permitted|DNS:store'; sign client ca "$CA;subjectAltName=DNS:a.org,email:me@a.org""#,
        Refused("nameConstraints")),
    ("address of e-mail that is not permitted", r#"sign mid ca "$CA;nameConstraints=permitted|email:a.org"
        sign client mid subjectAltName=email:me@b.org; cat mid.pem >>client.pem"#, Refused("nameConstraints")),
    ("excluded URI", "root ca 'nameConstraints=excluded|URI:a.org'; sign client ca subjectAltName=URI:spiffe://a.org/me", Refused("nameConstraints")),
    ("wildcard for an excluded host", "root ca 'nameConstraints=excluded|DNS:a.store'; sign client ca 'subjectAltName=DNS:*.store'", Refused("nameConstraints")),
    ("constraint on subjects", "root ca 'nameConstraints=permitted|dirName:d;[d];O=a'", OnlyEtcd("nameConstraints", "directory names")),

    // Users.
    ("two common names", "SUBJECT=/DC=example/CN=Users/CN=root sign client ca $CLIENT", ServedAsRoot),
    ("root as the first common name", "SUBJECT=/CN=root/CN=alice sign client ca $CLIENT", ServedNotAsRoot),
    ("common name in UTF-16", "MASK=MASK:0x800 sign client ca $CLIENT", ServedAsRoot),
    ("common name in T.61", "MASK=MASK:0x4 sign client ca $CLIENT", ServedAsRoot),
    ("common name beside another attribute", "SUBJECT=/O=a/UID=1+CN=root sign client ca $CLIENT", ServedAsRoot),
    ("no common name", "SUBJECT=/O=root sign client ca $CLIENT", ServedNotAsRoot),

    // Revocation lists.
    ("other client revoked", "sign other ca $CLIENT; list ca other", Served),
    ("revoked", "complete; list ca client", Refused("was revoked")),
    ("revoked, version 1", "version1 client ca; list ca client", Refused("was revoked")),
    ("revoked, and trusted itself", "complete; trust ca client; list ca client", Refused("was revoked")),
    ("revoked intermediate", "sign mid ca $CA; both mid ''; chain mid; list ca mid", Refused("was revoked")),
    ("revoked by an intermediate", "sign mid ca $CA; both mid ''; chain mid; list mid client", Refused("was revoked")),
    ("revoked at another distribution point", "sign client ca crlDistributionPoints=URI:http://a.invalid; POINT=http://b.invalid list ca client",
        Refused("was revoked")),
    ("revoked in the second list", "complete; list ca; list ca client", OnlyEtcd("was revoked", "every list")),
    ("revoked intermediate in the trusted file", "sign mid ca $CA; both mid ''; trust ca mid; list ca mid", OnlyEtcd("was revoked", "trusted file")),
    ("list of a former authority", "SUBJECT=/CN=ca root old; root ca; trust old ca; list old", Served),
    ("list of a former authority that is not trusted", "SUBJECT=/CN=ca root old; list old", Served),
    ("serial number in the list of a former authority", "SUBJECT=/CN=ca root old; root ca; trust old ca
        sign other old $CLIENT -set_serial 7; sign client ca $CLIENT -set_serial 7; list old other", OnlyKvorum("same serial number")),
    ("list in PEM", "root ca; list ca; openssl crl -inform der -in list -out a; mv a list", OnlyKvorum("PEM")),
];

/// Two members have `server` for both directions, and trust `trusted`.
#[rustfmt::skip]
pub const PEERS: &[Set] = &[
    ("peers on P-521", "key P-521 ca server; sign server ca $HOST -sha512", Served),
    ("peers with one self-signed certificate", "root server $HOST; trust server", Served),
    ("peers with CA:TRUE and any usage", r#"sign server ca "$HOST;$CA;extendedKeyUsage=anyExtendedKeyUsage""#, Served),
    ("peers that call with version 1", "sign server ca $SERVER; version1 client ca
        echo --peer-client-cert-file=client.pem --peer-client-key-file=client.key >flags", Served),
    ("peers with a short wildcard", r#"sign server ca "$HOST,DNS:*.store"; echo --peer-cert-allowed-hostname=pod-0.store >flags"#, Served),
    ("peers with the allowed name last", "SUBJECT=/CN=Members/CN=a sign server ca $HOST; echo --peer-cert-allowed-cn=a >flags", Served),
    ("peers with the allowed name first", "SUBJECT=/CN=a/CN=b sign server ca $HOST; echo --peer-cert-allowed-cn=a >flags",
        Refused("common name is not among the allowed ones")),
    ("revoked peers", "sign server ca $HOST; list ca server", Refused("was revoked")),
];
