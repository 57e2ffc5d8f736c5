//! Runs openraft's storage test suite against the in-memory log and state store.

use std::sync::Arc;

use openraft::{
    StorageError,
    testing::log::{StoreBuilder, Suite},
};
use trellis_consensus::{
    StateStore,
    raft::{StateMachine, TypeConfig},
    testing::{MemoryLog, MemoryState},
};

struct InMemory;

impl StoreBuilder<TypeConfig, MemoryLog, StateMachine> for InMemory {
    async fn build(&self) -> Result<((), MemoryLog, StateMachine), StorageError<TypeConfig>> {
        let state = MemoryState::new();
        // The suite applies entries that were never in the log, so the store must not wait for log
        // syncs.
        state.log_flushed(u64::MAX);
        let machine = StateMachine::open(Arc::new(state), Box::new(())).expect("an empty state");
        Ok(((), MemoryLog::new(), machine))
    }
}

#[tokio::test]
async fn log_and_state_in_memory_pass_openrafts_suite() {
    Suite::<TypeConfig, MemoryLog, StateMachine, InMemory, ()>::test_all(InMemory)
        .await
        .expect("the suite passes");
}
