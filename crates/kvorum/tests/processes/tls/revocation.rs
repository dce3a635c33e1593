//! A revocation list also applies to connections that are open.

use std::time::SystemTime;

use rcgen::{
    CertificateParams, CertificateRevocationListParams, DnType, Issuer, KeyIdMethod, KeyPair,
    RevokedCertParams,
};

use super::*;

fn write_list(file: &Path, authority: &Issuer<'_, KeyPair>, revoked_serial: u64) {
    let now = SystemTime::now();
    let list = CertificateRevocationListParams {
        this_update: now.into(),
        next_update: (now + Duration::from_secs(3600)).into(),
        crl_number: revoked_serial.into(),
        issuing_distribution_point: None,
        revoked_certs: vec![RevokedCertParams {
            serial_number: revoked_serial.into(),
            revocation_time: now.into(),
            reason_code: None,
            invalidity_date: None,
        }],
        key_identifier_method: KeyIdMethod::Sha256,
    };
    fs::write(file, list.signed_by(authority).unwrap().pem().unwrap()).unwrap();
}

#[tokio::test]
async fn revoked_client_loses_its_open_connection_and_others_keep_theirs() {
    let _turn = turn().await;
    let dir = tempfile::tempdir().unwrap();
    let certificates = dir.path().join("certs");
    certify(&certificates, &["client", "other"]).await;
    let read = |name: &str| fs::read_to_string(certificates.join(name)).unwrap();
    let authority =
        Issuer::from_ca_cert_pem(&read("ca.crt"), KeyPair::from_pem(&read("ca.key")).unwrap()).unwrap();

    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, "stolen");
    params.serial_number = Some(7.into());
    let key = KeyPair::generate().unwrap();
    fs::write(
        certificates.join("stolen.crt"),
        params.signed_by(&key, &authority).unwrap().pem(),
    )
    .unwrap();
    fs::write(certificates.join("stolen.key"), key.serialize_pem()).unwrap();

    let list = dir.path().join("crl");
    write_list(&list, &authority, 1);
    let secured = Secured::start(dir.path(), &["--client-crl-file", list.to_str().unwrap()]).await;
    let (stolen, other) = (secured.client("stolen"), secured.client("other"));
    for client in [&stolen, &other] {
        client.put("key", "value").await.unwrap();
    }

    write_list(&list, &authority, 7);
    let stolen = stolen.with_timeout(Duration::from_secs(2));
    eventually("the revoked client is refused", PATIENCE, async || {
        let refused = stolen.get("key").await.err()?;
        refused.to_string().contains("revoked").then_some(())
    })
    .await;
    other.get("key").await.unwrap();
    let log = secured.member.wait_for_log("its certificate was revoked").await;
    assert_eq!(log.matches("its certificate was revoked").count(), 1, "{log}");
}
