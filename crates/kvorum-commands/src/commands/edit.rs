//! `edit`: changes a value in the user's editor, and saves it by compare-and-swap.
//!
//! The file with the user's text is deleted only if the text is saved or unchanged.

mod form;

use std::ffi::OsString;
use std::fs::{self, Permissions};
use std::io::{self, IsTerminal};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use clap::Args;
use kvorum_cli::child::{self, CREDENTIALS_VARIABLES};
use kvorum_cli::escape::{self, KeySyntax};
use kvorum_cli::failure::{self, Failure};
use kvorum_cli::help::example;
use kvorum_cli::records::record::revision;
use kvorum_cli::text;
use kvorum_client::proto::etcd::PutRequest;
use kvorum_client::{Client, KeyValue};
use serde::de::IgnoredAny;
use serde_json::json;
use tokio::process::Command;
use tokio::signal::unix::{SignalKind, signal};

use crate::commands::put::put_if_revision;
use crate::inspect::guard;
use crate::range::note_folder;
use crate::{ClientArgs, Output, TIMEOUT, key, run_client};

/// How much of the end of a key is in the name of its file.
const FILE_NAME_BYTES_MAX: usize = 64;

const AFTER_HELP: &str = "\
Runs $VISUAL, $EDITOR, or vi. The value is saved only if nobody has changed the key meanwhile; otherwise the command names a file \
with your text. The key keeps its lease. The value keeps its line ends, final newline and byte order mark, \
whatever the editor saves.";

/// Change a value in your editor
#[derive(Args)]
#[command(before_help = example(&["kvorum edit app/config.yaml"]))]
#[command(after_help = AFTER_HELP)]
pub struct EditArgs {
    /// Key; created if it does not exist
    key: OsString,
    /// Save the text even if the value was JSON and the text is not
    #[arg(long)]
    allow_invalid_json: bool,
    #[command(flatten)]
    syntax: KeySyntax,
    #[command(flatten)]
    pub client: ClientArgs,
}

pub fn run(args: EditArgs) -> Result<(), Failure> {
    run_client(args.client.clone(), execute(args))
}

async fn execute(args: EditArgs) -> Result<(), Failure> {
    let key = key(args.syntax.read(args.key)?)?;
    let client = args.client.client(TIMEOUT)?;
    let original = match client.get(&key).await? {
        Some(record) => record,
        None => {
            note_folder(&client, &key).await;
            KeyValue {
                key,
                ..Default::default()
            }
        }
    };
    if original.value.contains(&0) || std::str::from_utf8(&original.value).is_err() {
        return Err(Failure::error(format!(
            "the value of `{}` is not UTF-8 text, so an editor may damage it; use `kvorum get KEY -o raw` and `kvorum put KEY`",
            escape::key(&original.key)
        )));
    }

    let saved_at = edit(&client, &original, args.allow_invalid_json).await?;

    let mut out = Output::start();
    match saved_at {
        _ if args.client.json() => out.json(&json!({"changed": saved_at.is_some(), "revision": saved_at}))?,
        Some(_) => out.line(b"OK")?,
        None => out.line(b"unchanged")?,
    }
    out.end()
}

/// Returns the revision of the write, or `None` if the user has changed nothing.
async fn edit(
    client: &Client,
    original: &KeyValue,
    allows_invalid_json: bool,
) -> Result<Option<i64>, Failure> {
    let cannot_write = |error: io::Error| {
        Failure::error(format!(
            "cannot write a temporary file: {}; check TMPDIR",
            failure::os(&error)
        ))
    };
    // A private directory also protects the copies that editors make beside a file.
    let directory = tempfile::Builder::new()
        .prefix("kvorum-edit-")
        .permissions(Permissions::from_mode(0o700))
        .tempdir()
        .map_err(cannot_write)?;
    let name = file_name(&original.key);
    let file = directory.path().join(&name);
    fs::write(&file, &original.value).map_err(cannot_write)?;

    let outcome = match edit_until_valid(&original.value, &file, allows_invalid_json).await {
        Ok(text) => save(client, original, text).await,
        Err(failure) => Err(failure),
    };
    if outcome.is_err() && file.exists() && !fs::read(&file).is_ok_and(|text| text == original.value) {
        eprintln!("your text is kept in {}", directory.keep().join(name).display());
    }
    outcome
}

/// Returns the new value. If that breaks the JSON of the `original`, a user at a terminal can correct it.
async fn edit_until_valid(
    original: &[u8],
    file: &Path,
    allows_invalid_json: bool,
) -> Result<Vec<u8>, Failure> {
    loop {
        run_editor(file).await?;
        let text = read_edited(original, file)?;
        let Some(error) = new_json_error(original, &text).filter(|_| !allows_invalid_json) else {
            return Ok(text);
        };
        let reason = format!("the value was JSON, and the new text is not: {error}");
        if !guard::can_ask() || !guard::ask(&format!("{reason}\nEdit it again?")).await? {
            let failure = Failure::usage(reason).context("nothing was written");
            return Err(failure.advise("correct it, or add --allow-invalid-json"));
        }
    }
}

/// A safe name that ends like the key, because editors choose the syntax by the extension.
fn file_name(key: &[u8]) -> String {
    let end = &key[key.len().saturating_sub(FILE_NAME_BYTES_MAX)..];
    let is_unsafe = |c: char| !c.is_ascii_alphanumeric() && c != '.';
    format!("key-{}", String::from_utf8_lossy(end).replace(is_unsafe, "-"))
}

async fn run_editor(file: &Path) -> Result<(), Failure> {
    let mut chosen = ["VISUAL", "EDITOR"].into_iter().filter_map(std::env::var_os);
    let editor = match chosen.find(|editor| !editor.is_empty()) {
        Some(editor) => editor,
        None if io::stdin().is_terminal() => OsString::from("vi"),
        None => return Err(Failure::usage("cannot run vi without a terminal; set EDITOR")),
    };

    // Ctrl-C is a command in some editors. It must end neither this process nor the shell, which splits `code --wait`.
    let _interrupts = signal(SignalKind::interrupt())
        .map_err(|error| Failure::error(format!("cannot listen for signals: {}", failure::os(&error))))?;
    let mut script = OsString::from("trap : INT; ");
    script.push(&editor);
    script.push(" \"$1\"");
    let mut command = Command::new("sh");
    command.arg("-c").arg(script).arg("sh").arg(file);
    for name in CREDENTIALS_VARIABLES {
        command.env_remove(name);
    }

    let status = command.status().await;
    let status = status.map_err(|error| child::cannot_run(command.as_std(), &error))?;
    if !status.success() {
        return Err(Failure::error(format!(
            "nothing was written: the editor {} failed ({status})",
            editor.display()
        )));
    }
    Ok(())
}

/// The text of the file, in the form of the `original`.
fn read_edited(original: &[u8], file: &Path) -> Result<Vec<u8>, Failure> {
    let saved = fs::read(file).map_err(|error| {
        Failure::error(format!("cannot read {}: {}", file.display(), failure::os(&error)))
    })?;
    let edited = text::decode(&saved).map_err(|why| Failure::error(format!("nothing was written: {why}")))?;
    let text = form::restore(&String::from_utf8_lossy(original), &edited).into_bytes();
    if saved.strip_suffix(b"\n") == Some(&text[..]) {
        eprintln!("the final newline is left out, because the value had none");
    } else if saved != text {
        eprintln!("the editor changed the line ends or the encoding; the value keeps its own");
    }
    Ok(text)
}

async fn save(client: &Client, original: &KeyValue, text: Vec<u8>) -> Result<Option<i64>, Failure> {
    if text == original.value {
        return Ok(None);
    }

    let request = PutRequest {
        key: original.key.clone(),
        value: text.into(),
        lease: original.lease,
        ..Default::default()
    };
    let answer = put_if_revision(client, request, original.mod_revision).await?;
    Ok(Some(revision(answer.header.as_ref())))
}

/// The syntax error of `edited`, if `original` is a JSON object or array. A plain `80` is not meant as JSON.
fn new_json_error(original: &[u8], edited: &[u8]) -> Option<serde_json::Error> {
    let (original, edited) = (text::trimmed(original), text::trimmed(edited));
    let error_of = |value: &[u8]| serde_json::from_slice::<IgnoredAny>(value).err();
    let was_json = matches!(original.trim_ascii_start(), [b'{' | b'[', ..]) && error_of(original).is_none();
    error_of(edited).filter(|_| was_json)
}
