//! The text of the progress line for commands that process many keys.

use std::time::Duration;

use crate::text;

/// Describes the progress after `records` keys, which are `bytes` of the input's `size` if that is known.
pub(crate) fn bar(records: u64, bytes: u64, size: Option<u64>, took: Duration) -> String {
    let seconds = took.as_secs_f64().max(1e-9);
    let rate = records as f64 / seconds;
    let keys = text::counted(records, "key");
    let Some(size) = size.filter(|size| *size > 0) else {
        return format!("{keys}  {rate:.0}/s");
    };
    let part = (bytes as f64 / size as f64).min(1.0);
    let filled = (part * 30.0) as usize;
    let left = if part > 0.0 { seconds * (1.0 - part) / part } else { 0.0 };
    format!(
        "[{}{}] {:3.0} %  {keys}  {rate:.0}/s  {left:.0} s left",
        "#".repeat(filled),
        ".".repeat(30 - filled),
        part * 100.0
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bar_shows_part_rate_and_time_left() {
        let shown = bar(50, 500, Some(1000), Duration::from_secs(10));
        assert_eq!(shown, "[###############...............]  50 %  50 keys  5/s  10 s left");
        assert_eq!(bar(50, 500, None, Duration::from_secs(10)), "50 keys  5/s");
    }
}
