//! Remedies are tested by applying them (C-242). Each test brings a finding about, does what its text says on the
//! machine where it is shown, and sees the finding go. Commands and settings are taken from the text where it has them.

mod etcd_flags;
mod formation;
mod growth;
mod machine;
mod starts;
mod status;
