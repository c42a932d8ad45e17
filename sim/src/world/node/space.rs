//! The work of a server's space thread, on the in-memory engine: sampling the size of the state,
//! and dropping compacted rows.

use crate::world::{InProcess, World};
use replica::internal::driver::{Input, SpaceSample};
use replica::internal::failure::NodeFailure;
use std::time::Duration;
use storage::state::StateError;

/// How often the state's size is sampled.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

impl World {
    /// Samples the state's size for the driver, and drops compacted rows.
    pub(crate) fn sample_space(&mut self, node: usize) {
        let flushes = self.random.chance(300);
        let process = self.nodes[node].process.as_ref().expect("events of earlier generations are dropped");
        let reader = process.machine.reader();
        let reclaim = || -> Result<(), StateError> {
            if reader.compacted_revision() > reader.release()? && flushes {
                // A row may be dropped only after the compaction is durable.
                reader.flush(true)?;
                reader.release()?;
            }
            Ok(())
        };
        if let Err(error) = reclaim() {
            return self.fail(node, &NodeFailure::State(error));
        }
        let sample = SpaceSample {
            bytes: reader.engine().bytes(),
            revision: reader.revision(),
            compacted: reader.compacted_revision(),
        };
        self.push(node, Input::Space(sample));
        self.later(node, SAMPLE_INTERVAL, InProcess::Space);
    }
}
