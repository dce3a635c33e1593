//! Runs each target on random changes of its examples. The same seed gives the same inputs.
//!
//! `KVORUM_FUZZ_SEED` selects other inputs, `KVORUM_FUZZ_TIMES` multiplies their number, and `KVORUM_FUZZ_TARGET`
//! selects one target.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::panic;
use std::sync::atomic::{AtomicU64, Ordering};

use kvorum_fuzz::Target;
use kvorum_testkit::Random;

/// Panics on all threads. A server survives the panic of a request, and the store turns some into errors.
static PANICS: AtomicU64 = AtomicU64::new(0);

/// Values at the edges of lengths and integers, and characters with a meaning in some syntax.
const PIECES: &[&[u8]] = &[
    &[0],
    &[0x7f],
    &[0x80],
    &[0xff],
    &[0; 8],
    &[0xff; 4],
    &[0xff; 8],
    &[0xff, 0xff, 0xff, 0x7f],
    &[0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x7f],
    &[0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 1],
    b"0",
    b"-1",
    b"4294967296",
    b"9223372036854775807",
    b"18446744073709551615",
    b"1e999",
    b"null",
    b"\"",
    b"'",
    b"\\",
    b"\n",
    b"\r",
    b" ",
    b"%",
    b"=",
    b",",
    b":",
    b".",
    b"/",
    b"#",
    b"${",
    b"{",
    b"}",
    b"[",
    b"]",
    "é".as_bytes(),
    "\u{200b}".as_bytes(),
    "😀".as_bytes(),
];

fn setting(name: &str) -> u64 {
    std::env::var(name).map_or(1, |value| value.parse().unwrap())
}

fn change(input: &mut Vec<u8>, examples: &[Vec<u8>], random: &mut Random) {
    let at = random.below(input.len() as u64 + 1) as usize;
    let end = input.len().min(at + 1 + random.about(6) as usize);
    let piece = *random.pick(PIECES);
    let (replaced, new) = match random.below(10) {
        0 | 1 if at < end => (at..at + 1, vec![input[at] ^ 1 << random.below(8)]),
        2 if at < end => (at..at + 1, vec![input[at].wrapping_add(*random.pick(&[1, 255]))]),
        3 => (at..end, Vec::new()),
        4 => (at..end, input[at..end].repeat(*random.pick(&[2, 3, 300]))),
        5 => (at..at, piece.to_vec()),
        6 => {
            let other = random.pick(examples);
            let from = random.below(other.len() as u64 + 1) as usize;
            (at..input.len(), other[from..].to_vec())
        }
        7 => {
            // Replaces the next decimal number, if there is one.
            let digits = |from: usize, wanted| {
                from + input[from..]
                    .iter()
                    .take_while(|byte| byte.is_ascii_digit() == wanted)
                    .count()
            };
            let start = digits(at, false);
            (
                start..digits(start, true),
                (random.next() >> random.pick(&[0, 1, 8, 31, 63]))
                    .to_string()
                    .into(),
            )
        }
        _ => (at..input.len().min(at + piece.len()), piece.to_vec()),
    };
    input.splice(replaced, new);
}

fn run(target: &Target, percent: u64) -> Result<(), String> {
    let name = target.name;
    let check = |input: &[u8]| {
        let before = PANICS.load(Ordering::SeqCst);
        let accepted = panic::catch_unwind(|| (target.check)(input)).ok();
        let accepted = accepted.filter(|_| PANICS.load(Ordering::SeqCst) == before);
        accepted
            .map(u64::from)
            .ok_or_else(|| format!("{name} panics at b\"{}\"", input.escape_ascii()))
    };
    let examples = (target.examples)();
    let valid = examples
        .iter()
        .map(|example| check(example))
        .sum::<Result<u64, _>>()?;
    let mut random = Random::new(setting("KVORUM_FUZZ_SEED"));
    let rounds = (target.rounds * kvorum_testkit::count_from("KVORUM_FUZZ_TIMES", 1) * percent).div_ceil(100);
    let mut accepted = 0;
    for _ in 0..rounds {
        let mut input = random.pick(&examples).clone();
        for _ in 0..*random.pick(&[1, 1, 2, 4]) {
            change(&mut input, &examples, &mut random);
        }
        accepted += check(&input)?;
    }
    let report = format!(
        "{name}: accepted {valid} of {} examples, {accepted} of {rounds} inputs",
        examples.len()
    );
    println!("{report}");
    // Otherwise the examples are out of date, or the inputs do not reach the parser.
    let is_effective = 2 * valid > examples.len() as u64 && accepted < rounds;
    if is_effective { Ok(()) } else { Err(report) }
}

#[test]
fn no_input_breaks_a_parser() {
    run_targets(10);
}

#[test]
#[ignore = "a long round: .ci/run long"]
fn ten_times_the_inputs_break_no_parser() {
    run_targets(100);
}

/// Runs this part of each target's rounds.
fn run_targets(percent: u64) {
    let print = panic::take_hook();
    panic::set_hook(Box::new(move |panic| {
        PANICS.fetch_add(1, Ordering::SeqCst);
        print(panic);
    }));
    let targets =
        kvorum_fuzz::selected().map_or_else(|| kvorum_fuzz::targets().collect(), |target| vec![target]);
    let failures: Vec<String> = targets
        .into_iter()
        .filter_map(|target| run(target, percent).err())
        .collect();
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

/// With valid checksums, such an index or batch number must be refused before recovery counts on from it.
#[test]
fn log_with_any_number_at_its_maximum_does_not_overflow() {
    let log = kvorum_fuzz::targets()
        .find(|target| target.name == "log")
        .unwrap();
    let example = (log.examples)().remove(0);
    let frames = (0..example.len()).filter(|at| example[*at..].starts_with(b"KVFR"));
    let mut opened = 0;
    for end in frames.chain([example.len()]) {
        for at in 0..end - 8 {
            let mut input = example[..end].to_vec();
            input[at..at + 8].fill(0xff);
            opened += usize::from((log.check)(&input));
        }
    }
    assert!(opened > 0);
}

/// Its records then look like parts of a revision that must be rolled back.
#[test]
fn snapshot_without_its_state_record_is_refused() {
    let snapshot = kvorum_fuzz::targets()
        .find(|target| target.name == "snapshot-state")
        .unwrap();
    let mut input = (snapshot.examples)().pop().unwrap();
    assert!((snapshot.check)(&input));
    // The length of the key, the length of the value, and the key `ms`.
    let is_state = |record: &[u8]| record.starts_with(&[2, 0, 0, 0]) && record.ends_with(b"ms");
    let at = input.windows(10).position(is_state).unwrap();
    input[at + 9] = b'r';
    assert!(!(snapshot.check)(&input));
}
