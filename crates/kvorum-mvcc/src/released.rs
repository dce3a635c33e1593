//! Released names that the program no longer uses, as adapters to those that it does.

/// The former place of the items of `kvorum-store`.
#[deprecated = "use the names at the root of this crate"]
pub mod store {
    pub use kvorum_store::{
        Batch, LazyIter, LazyValue, MemStore, MemView, STORE_KEY_BYTES_MAX, SimStore, Store, StoreError,
        StoreItem, StoreIter, View,
    };
}

#[cfg(test)]
mod tests {
    #[test]
    fn state_machine_opens_a_store_from_the_former_module() {
        let store = crate::store::MemStore::new();
        assert!(crate::StateMachine::open(store, crate::Options::default()).is_ok());
    }
}
