//! The conversion of reports to and from JSON. The methods are not generic, so serde's code is compiled once, in this
//! crate, and not again at the server's level of optimisation.

use crate::*;

/// A report, or a node's part of one.
pub trait ToJson {
    fn to_json(&self) -> String;
}

/// A report that another node or the command line reads.
pub trait FromJson: Sized {
    fn from_json(json: &str) -> serde_json::Result<Self>;
}

macro_rules! written {
    ($($report:ty),*) => {$(
        impl ToJson for $report {
            fn to_json(&self) -> String {
                serde_json::to_string(self).expect("reports have only strings and numbers as keys")
            }
        }
    )*};
}

macro_rules! written_and_read {
    ($($report:ty),*) => {$(
        written!($report);

        impl FromJson for $report {
            fn from_json(json: &str) -> serde_json::Result<Self> {
                serde_json::from_str(json)
            }
        }
    )*};
}

// Only the dashboard reads these.
written!(KeyDetails, KeyPage, Overview, RevisionList);
written_and_read!(Clients, Fitness, LeasePage, Locks, Ordered, SlowRequests, Top, Usage);
written_and_read!(Activity, NodeDetails, NodeOrdered, Vec<(u64, String, String)>, u64);
