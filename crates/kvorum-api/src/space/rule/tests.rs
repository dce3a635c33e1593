use bytes::Bytes;
use kvorum_testkit::{Random, scaled};

use super::*;

fn prefix(path: &'static str) -> MainPrefix {
    MainPrefix {
        path: path.into(),
        is_folder: path.ends_with('/'),
        ..MainPrefix::default()
    }
}

/// The least size at which a put is refused, with a soft quota of 100.
fn refused_from(quota_bytes: u64, key: &'static str, value_bytes: usize, is_new: bool) -> Option<u64> {
    let limits = Limits {
        quota_bytes,
        soft_quota_bytes: 100,
    };
    let prefixes = [prefix("r/first/"), prefix("r/")];
    let put = Put {
        key: &key.into(),
        value_bytes,
    };
    (0..200).find(|bytes| judge(limits.step_at(*bytes), &prefixes, put, is_new).is_some())
}

#[test]
fn steps_are_those_of_the_manual() {
    for (quota, width) in [(0, 5), (125, 5), (1000, 5), (110, 2)] {
        let step = |number: u64| Some(100 + number * width);
        assert_eq!(refused_from(quota, "r/first/k", 1, true), step(0));
        assert_eq!(refused_from(quota, "r/first/k", 1, false), step(1));
        assert_eq!(refused_from(quota, "r/k", 1, true), step(2));
        assert_eq!(refused_from(quota, "r/k", 1, false), step(3));
        assert_eq!(refused_from(quota, "k", 1, true), step(4));
        assert_eq!(refused_from(quota, "k", 1025, false), step(4));
        assert_eq!(refused_from(quota, "k", 1024, false), None);
    }
}

#[test]
fn rule_keeps_its_properties_for_all_limits_prefixes_and_puts() {
    const PATHS: [&str; 7] = ["a", "a/", "a/b", "a/b/", "a/b/c", "ab", "z/"];
    let mut random = Random::new(1);
    for _ in 0..scaled(20_000) {
        let unit = *random.pick(&[1, 1 << 20, u64::MAX / 1000]);
        let soft = unit * *random.pick(&[0, 1, 100, 333]);
        let quota = unit * random.below(2) * random.below(500);
        let limits = Limits {
            quota_bytes: quota,
            soft_quota_bytes: soft,
        };
        let prefixes = Vec::from_iter((0..random.below(3)).map(|_| prefix(random.pick::<&str>(&PATHS))));
        let key = Bytes::from(*random.pick(&PATHS));
        let put = Put {
            key: &key,
            value_bytes: *random.pick(&[0, 1024, 1025]),
        };
        let bytes = unit * random.below(500);
        let is_new = random.below(2) == 0;
        let verdict = |bytes, is_new| judge(limits.step_at(bytes), &prefixes, put, is_new);
        let case = (limits, &prefixes, put, bytes, is_new);

        let Some(blame) = verdict(bytes, is_new) else {
            let is_first = prefixes.first().is_some_and(|first| first.contains(&key));
            assert!(
                !(is_first && is_new && (1..=bytes).contains(&soft)),
                "a creator goes on: {case:?}"
            );
            continue;
        };
        assert!(
            (1..=bytes).contains(&soft),
            "it is refused below the soft quota: {case:?}"
        );
        assert!(limits.is_low_at(bytes), "no warning came first: {case:?}");
        assert!(
            verdict(bytes + unit * random.below(500), is_new).is_some(),
            "a fuller store takes it: {case:?}"
        );
        assert!(
            verdict(bytes, true).is_some(),
            "a creation fares better than an update: {case:?}"
        );
        match blame {
            Blame::Prefix(prefix) => {
                assert!(prefix.contains(&key), "it is blamed for another prefix: {case:?}")
            }
            Blame::Everybody => {
                assert!(
                    is_new || put.value_bytes > 1024,
                    "a heartbeat is refused: {case:?}"
                );
                for prefix in &prefixes {
                    let least = Put {
                        key: &prefix.path,
                        value_bytes: 0,
                    };
                    let earlier = judge(limits.step_at(bytes - 1), &prefixes, least, false);
                    assert!(
                        earlier.is_some(),
                        "a neighbour is refused before a main prefix: {case:?}"
                    );
                }
            }
        }
    }
}
