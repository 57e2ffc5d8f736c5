//! openraft's own tests of log and state, over a real data folder.

use openraft::StorageError;
use openraft::testing::log::{StoreBuilder, Suite};
use trellis_consensus::raft::StateMachine;

use super::*;
use crate::failure::FailureLatch;
use crate::log::SegmentLog;
use crate::watermarks::Watermarks;
use crate::{LogOptions, LogStore, RocksStateStore, StateOptions};

/// The suite moves log and state apart as no node does (a state without a log, a log that begins
/// anywhere), so nothing couples them here.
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
