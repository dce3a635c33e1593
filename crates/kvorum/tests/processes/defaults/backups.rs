//! Backups stay private, and what is verified or recovered from them is what the operator meant.
