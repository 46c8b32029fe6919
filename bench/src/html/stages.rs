//! A bar chart of the time that requests spend in each stage on the leader, in processing order.

use super::bars::{self, Bar, Group};
use super::escaped;
use crate::figure::Figure;
use crate::stages::Stage;

/// The chart's caption.
const MEANING: &str =
    "Mean time in microseconds that a batch of requests spends in each stage. Stages overlap: quorum includes the \
                       log's stages and replicate; replicate includes the peer's stages.";

/// Renders the chart, or an empty string if no stage was measured.
pub(super) fn html(whose: &str, stages: &[Stage]) -> String {
    if stages.is_empty() {
        return String::new();
    }
    let bar = |stage: &Stage| Bar {
        name: stage.name.to_owned(),
        colour: 2,
        figure: Figure::of(std::iter::once(stage.mean_us)),
    };
    let group = Group { name: String::new(), bars: stages.iter().map(bar).collect() };
    format!(
        "<figure style=\"--names:90px\"><figcaption><strong>Stages of a request in {}</strong>. {MEANING}</figcaption>{}</figure>\n",
        escaped(whose),
        bars::html(&[group])
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_stage_takes_the_width() {
        let stage = |name, mean_us| Stage { name, times: 3.0, mean_us };
        let page = html("the leader", &[stage("decode", 5.0), stage("quorum", 500.0)]);
        assert!(page.contains("width:100.0%") && page.contains("width:1.0%") && page.contains(MEANING), "{page}");
        assert_eq!(html("the leader", &[]), "");
    }
}
