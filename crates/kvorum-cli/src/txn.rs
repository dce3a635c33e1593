//! The part of a transaction's text that `txn` shares with that of etcdctl: its conditions and its limit.

use bytes::Bytes;
use kvorum_client::proto::etcd::{self, compare};

/// Maximum size of the transaction text, in bytes. Far more than a server accepts in one request by default.
pub const TEXT_BYTES_MAX: u64 = 16 << 20;

/// Splits off the next word. Without quotes, it ends at whitespace or at the given character.
pub type TakeWord = fn(&str, Option<char>) -> Result<Option<(Bytes, &str)>, String>;

/// Parses a condition, such as `mod("k") > 5`, `value("k") = "v"`, `exists("k")` or `missing("k")`. `take_word`
/// reads the key and the operand.
pub fn parse_compare(line: &str, take_word: TakeWord) -> Result<etcd::Compare, String> {
    const FORM: &str = "write a condition as TARGET(KEY) OP OPERAND, for example mod(\"k\") = 0";
    let (target, rest) = line.split_once('(').ok_or(FORM)?;
    let (key, rest) = take_word(rest.trim_start(), Some(')'))?.ok_or(FORM)?;
    let rest = rest.trim_start().strip_prefix(')').ok_or(FORM)?.trim();
    check_key(&key)?;
    let target = target.trim();
    let (target, operator, operand) = match (target, rest) {
        ("exists", "") => ("create", ">", Bytes::from_static(b"0")),
        ("missing", "") => ("create", "=", Bytes::from_static(b"0")),
        ("exists" | "missing", _) => return Err(format!("nothing may follow {target}(KEY)")),
        _ => {
            let operator = ["!=", "==", "=", ">", "<"]
                .into_iter()
                .find(|op| rest.starts_with(op))
                .ok_or(FORM)?;
            let (operand, left) = take_word(rest[operator.len()..].trim_start(), None)?.ok_or(FORM)?;
            if !left.trim().is_empty() {
                return Err(format!("unexpected `{}` after the operand", left.trim()));
            }
            (target, operator, operand)
        }
    };
    let result = match operator {
        "!=" => compare::CompareResult::NotEqual,
        ">" => compare::CompareResult::Greater,
        "<" => compare::CompareResult::Less,
        _ => compare::CompareResult::Equal,
    };
    use compare::CompareTarget::{Create, Lease, Mod, Value, Version};
    use compare::TargetUnion;
    let number = |radix: u32| {
        let text = std::str::from_utf8(&operand).unwrap_or_default();
        i64::from_str_radix(text, radix).map_err(|_| format!("{target} must be compared with a number"))
    };
    let (target, union) = match target {
        "value" | "val" => (Value, TargetUnion::Value(operand.clone())),
        "version" | "ver" => (Version, TargetUnion::Version(number(10)?)),
        "create" | "c" => (Create, TargetUnion::CreateRevision(number(10)?)),
        "mod" | "m" => (Mod, TargetUnion::ModRevision(number(10)?)),
        "lease" => (Lease, TargetUnion::Lease(number(16)?)),
        other => {
            return Err(format!(
                "unknown target `{other}`; use value, version, create, mod or lease"
            ));
        }
    };
    Ok(etcd::Compare {
        result: result.into(),
        target: target.into(),
        key,
        target_union: Some(union),
        range_end: Bytes::new(),
    })
}

/// Refuses an empty key.
pub fn check_key(key: &Bytes) -> Result<(), String> {
    if key.is_empty() {
        Err("the key is empty".to_owned())
    } else {
        Ok(())
    }
}
