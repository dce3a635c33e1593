//! The names of a backup's objects, the entries in one of them, and the table of mounts below its location.

use crate::Target;

pub(crate) const TARGETS: &[Target] = &[
    Target {
        name: "backup",
        examples,
        check: kvorum_backup::fuzz,
        rounds: 5000,
    },
    Target {
        name: "mounts",
        examples: || vec![b"23 20 0:50 / /data rw - zfs tank/data rw\n".to_vec()],
        check: kvorum_backup::fuzz_mounts,
        rounds: 1000,
    },
];

fn examples() -> Vec<Vec<u8>> {
    let point = |index: u64| format!("{index:020}-{index}-{index}000-{index}000-{index:032x}");
    let base = format!("bases/{}_{:016x}", point(4), 7);
    let names = format!(
        "{base}/00000000\n{base}/end-1\nchanges/{:020}-{}\n\0",
        5,
        point(5)
    );
    vec![
        [
            names.as_bytes(),
            &1u64.to_le_bytes(),
            &[0],
            &4u32.to_le_bytes(),
            b"data",
        ]
        .concat(),
    ]
}
