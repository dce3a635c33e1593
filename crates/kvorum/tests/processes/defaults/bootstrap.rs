//! Restored and empty members neither reuse revisions nor serve apart.
