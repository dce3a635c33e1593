//! Selects the records of an input that an import writes.
//!
//! etcdctl prints no empty values, so one record does not tell whether its list was made with `--keys-only`. The first records are
//! therefore held back until one has a value.

use std::collections::VecDeque;
use std::io::Read;

use super::ImportArgs;
use super::input::{Input, Place};
use crate::escape;
use crate::failure::Failure;
use crate::records::leased::LeaseFilter;
use crate::records::record::InputRecord;

/// An input that begins with this many records without a value counts as a list of keys.
const HELD_RECORDS_MAX: usize = 100_000;

pub(super) struct Selection {
    pub input: Input,
    pub leases: LeaseFilter,
    held: VecDeque<(Place, InputRecord)>,
}

impl Selection {
    /// Reads up to the first value.
    ///
    /// # Errors
    /// The start of the input is malformed, or its records have no values.
    pub(super) fn open(input: Box<dyn Read>, args: &ImportArgs) -> Result<Selection, Failure> {
        let mut selection = Selection {
            input: Input::new(input)?,
            leases: LeaseFilter::new(args.include_leased),
            held: VecDeque::new(),
        };
        if !args.allow_empty_values {
            selection.find_value()?;
        }
        Ok(selection)
    }

    pub(super) fn next(&mut self) -> Result<Option<(Place, InputRecord)>, Failure> {
        match self.held.pop_front() {
            Some(held) => Ok(Some(held)),
            None => self.read(),
        }
    }

    /// Checks the rest of the input.
    pub(super) fn read_to_end(mut self) -> Result<(), Failure> {
        while self.read()?.is_some() {}
        Ok(())
    }

    fn read(&mut self) -> Result<Option<(Place, InputRecord)>, Failure> {
        while let Some((place, record)) = self.input.next()? {
            if self.leases.admits(record.has_lease) {
                return Ok(Some((place, record)));
            }
        }
        Ok(None)
    }

    fn find_value(&mut self) -> Result<(), Failure> {
        while self.held.len() < HELD_RECORDS_MAX
            && let Some((place, record)) = self.read()?
        {
            let has_value = record.value.is_some();
            self.held.push_back((place, record));
            if has_value {
                return Ok(());
            }
        }
        let Some((_, first)) = self.held.front() else {
            return Ok(());
        };
        let message = format!(
            "the file lists keys without values, beginning with `{}`",
            escape::key(&first.key)
        );
        Err(Failure::usage(message)
            .advise("list them without --keys-only, or add --allow-empty-values to store empty values"))
    }
}
