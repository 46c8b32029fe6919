//! The Redis ports of real nodes (C-65 to C-75).

mod kills;
mod outages;
mod servers;
