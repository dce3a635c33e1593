//! Each health check answers as the table of conditions says.

use kvorum_api::condition::{Check, Condition};
use kvorum_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use kvorum_proto::etcdserverpb::{AlarmRequest, AlarmType, StatusRequest, alarm_request::AlarmAction};
use kvorum_proto::grpc_health::v1::HealthCheckRequest;
use kvorum_proto::grpc_health::v1::health_check_response::ServingStatus;
use kvorum_proto::grpc_health::v1::health_client::HealthClient;

use crate::replica::{MEMBER, OTHER, Server, Setting};
use crate::rest::get;

/// A server with this condition; `None` if it needs more than a scripted replica has.
async fn server_with(condition: Condition) -> Option<Server> {
    let mut setting = Setting::default();
    if matches!(condition, Condition::Quota | Condition::QuotaBeforeAlarm) {
        setting.configure = Box::new(move |options| {
            options.storage.quota.bytes = 1;
            options.storage.quota.alarm_stays = condition == Condition::QuotaBeforeAlarm;
        });
    }

    let server = Server::with(setting);
    let raise = async |alarm: AlarmType| {
        let request = AlarmRequest {
            action: AlarmAction::Activate.into(),
            member_id: MEMBER,
            alarm: alarm.into(),
        };
        MaintenanceClient::new(server.channel().await)
            .alarm(request)
            .await
            .unwrap();
    };
    match condition {
        Condition::Quota | Condition::QuotaBeforeAlarm => {}
        Condition::Damaged => server.port.publish_damage(Some("rot".to_owned())),
        Condition::CutOff => server.publish(|status| status.connected = false),
        Condition::NoLeader => server.publish(|status| status.leader = 0),
        Condition::DiskFull => server.publish(|status| status.space_exhausted = true),
        Condition::DigestDiffers => server.publish(|status| status.divergence = Some((1024, OTHER))),
        Condition::CatchingUp => {
            server.publish(|status| status.readiness = kvorum_replica::Readiness::LocalOnly)
        }
        Condition::NoSpaceAlarm => raise(AlarmType::Nospace).await,
        Condition::CorruptAlarm => raise(AlarmType::Corrupt).await,
        Condition::AuditFailing
        | Condition::PrefixRefused
        | Condition::SpaceLow
        | Condition::TokenExpiry
        | Condition::StandbyNotPromotable
        | Condition::StandbyStopped
        | Condition::SiteStopped
        | Condition::SiteFenced => return None,
        _ => server.port.noted().set(condition, ["noted".to_owned()]),
    }
    Some(server)
}

#[tokio::test]
async fn each_check_fails_for_the_conditions_of_its_column() {
    for condition in Condition::all() {
        let Some(server) = server_with(condition).await else {
            continue;
        };
        assert_eq!(server.api.conditions().cases(condition).len(), 1, "{condition:?}");
        let expect =
            |check, has_failed| assert_eq!(has_failed, condition.fails(check), "{condition:?}, {check:?}");

        assert_eq!(get(&server, "/livez").await.status, 200, "{condition:?}");
        for (check, path) in [
            (Check::Health, "/health"),
            (Check::LocalHealth, "/health?serializable=true"),
        ] {
            expect(check, get(&server, path).await.json()["health"] == "false");
        }
        expect(
            Check::Corruption,
            get(&server, "/readyz/data_corruption").await.status == 503,
        );
        expect(
            Check::LocalRead,
            get(&server, "/readyz/serializable_read").await.status == 503,
        );
        if !condition.fails(Check::TrialRead) {
            expect(
                Check::LinearizableRead,
                get(&server, "/readyz/linearizable_read").await.status == 503,
            );
        }

        let channel = server.channel().await;
        let health = HealthClient::new(channel.clone())
            .check(HealthCheckRequest::default())
            .await;
        expect(
            Check::Grpc,
            health.unwrap().get_ref().status() != ServingStatus::Serving,
        );

        // At a primary, its check follows readiness, which no lack of space affects.
        if !condition.fails(Check::TrialRead) {
            let readiness = get(&server, "/readyz").await.status;
            assert_eq!(get(&server, "/primary").await.status, readiness, "{condition:?}");
            let service = "kvorum.primary".to_owned();
            let health = HealthClient::new(channel.clone())
                .check(HealthCheckRequest { service })
                .await;
            assert_eq!(
                health.unwrap().get_ref().status() == ServingStatus::Serving,
                readiness == 200,
                "{condition:?}"
            );
        }

        let status = MaintenanceClient::new(channel).status(StatusRequest {}).await;
        expect(Check::EtcdStatus, !status.unwrap().get_ref().errors.is_empty());
    }
}
