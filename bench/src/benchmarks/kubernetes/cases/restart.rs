//! The case that saves the objects of the fill in a snapshot, kills the server, and times its start.

use std::io;

use generator::kubernetes::dataset::Dataset;

use crate::report::Figures;
use crate::stores::Cluster;

pub(crate) fn restart(dataset: &Dataset<'_>, cluster: &mut Cluster, figures: &mut Figures) -> io::Result<()> {
    let state = dataset.bytes as f64;
    let snapshot = cluster.take_snapshot()? as f64;
    cluster.monitored().wait_for_rest();
    let seconds = cluster.restart()?.as_secs_f64();
    // A start that has lost objects must not get a figure.
    dataset.list()?;
    figures.add("state_mb", "keys and values, MB", 1, state / 1e6);
    figures.add("snapshot_mb", "snapshot, MB", 1, snapshot / 1e6);
    figures.add("snapshot_over_state", "snapshot / keys and values", 2, snapshot / state);
    figures.add("restart_seconds", "restart, s", 2, seconds);
    figures.add("restart_seconds_per_gb", "restart, s/GB", 2, seconds * 1e9 / state);
    Ok(())
}
