//! Runs openraft's storage test suite against a real log and stored state.

use openraft::StorageError;
use openraft::testing::log::{StoreBuilder, Suite};
use trellis_consensus::raft::StateMachine;

use super::*;
use crate::failure::FailureLatch;
use crate::log::SegmentLog;
use crate::watermarks::Watermarks;
use crate::{LogOptions, LogStore, RocksStateStore, StateOptions};

/// Builds a log and a state that do not constrain each other. The suite creates situations that a
/// node never does, such as a state without a log, or a log that starts at any index.
struct UncoupledStoreBuilder;

impl StoreBuilder<TypeConfig, LogStore, StateMachine, tempfile::TempDir> for UncoupledStoreBuilder {
    async fn build(
        &self,
    ) -> Result<(tempfile::TempDir, LogStore, StateMachine), StorageError<TypeConfig>> {
        let dir = tempfile::tempdir().unwrap();
        let failure = FailureLatch::new(
            &crate::StoreOptions {
                fail_stop: Arc::new(|reason| panic!("{reason}")),
                ..crate::StoreOptions::default()
            },
            None,
        );
        let watermarks = Arc::new(Watermarks::unrestricted());
        let format = crate::data_dir::open_format(dir.path()).unwrap();
        let options = LogOptions {
            allow_any_first_index: true,
            segment_bytes: 64 * 1024,
            ..LogOptions::default()
        };
        let engine = SegmentLog::open(&dir.path().join("log"), &options).unwrap();
        let log = LogStore::open(
            Arc::new(engine),
            options,
            failure.clone(),
            watermarks.clone(),
        )
        .unwrap();
        let (state, snapshots) = (dir.path().join("state"), dir.path().join("snapshots"));
        let options = StateOptions {
            memtable_bytes: 1024 * 1024,
            ..StateOptions::default()
        };
        let state = RocksStateStore::open(
            &state, &snapshots, None, format, options, failure, watermarks,
        )
        .unwrap();
        let machine = StateMachine::open(Arc::new(state), Box::new(())).unwrap();
        Ok((dir, log, machine))
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn log_and_state_on_disk_pass_openrafts_suite() {
    Suite::<TypeConfig, LogStore, StateMachine, UncoupledStoreBuilder, _>::test_all(
        UncoupledStoreBuilder,
    )
    .await
    .expect("the store passes the suite");
}
