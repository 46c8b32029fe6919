//! Decodes the advice in a node's finding. Released versions state it only in the sentence, so these phrases are part
//! of the status format.

/// Part of a finding of a node whose cluster can elect no leader, because too many voters have outdated data.
pub const NO_CURRENT_MAJORITY: &str = "Too many voters have outdated data for an election";
const REPLACE_COMMAND: &str = "member replace";
const ADD_COMMAND: &str = "member add";
const OWN_ADD_COMMAND: &str = "`raftkv member add";

/// The way out that a finding names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Advice {
    /// Recover the cluster from its best log, because it can elect no leader (C-136).
    Recover,
    /// Replace a member's data directory, which needs a majority.
    ReplaceMember,
    /// Admit a new member with raftkv's own command.
    AddMember,
}

impl Advice {
    pub(crate) fn decode(text: &str) -> Option<Advice> {
        // The advice to recover is appended to a refusal, and overrules the advice in it.
        if text.contains(NO_CURRENT_MAJORITY) {
            Some(Advice::Recover)
        } else if text.contains(REPLACE_COMMAND) {
            Some(Advice::ReplaceMember)
        } else {
            text.contains(OWN_ADD_COMMAND).then_some(Advice::AddMember)
        }
    }

    /// Returns the offset of the clause from which a text advises admitting a member or a data directory.
    pub(crate) fn start_of_admission(text: &str) -> Option<usize> {
        let command = [ADD_COMMAND, REPLACE_COMMAND].iter().filter_map(|command| text.find(command)).min()?;
        let start = [". ", "; "].iter().filter_map(|end| text[..command].rfind(end)).max();
        start.filter(|_| Advice::decode(text) != Some(Advice::Recover))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn released_sentences_keep_their_meaning() {
        let replace = "If that is lost, `raftkv member replace 1` admits the new one; without a majority, see \
                       `raftkv recover`";
        let recover = "Too many voters have outdated data for an election. Unless their latest data directories can \
                       be put back, stop all members, and use `raftkv recover`";
        assert_eq!(Advice::decode(replace), Some(Advice::ReplaceMember));
        assert_eq!(Advice::decode(&format!("{replace}. {recover}")), Some(Advice::Recover));
        assert_eq!(Advice::decode("`raftkv member add 3` admits it"), Some(Advice::AddMember));
        assert_eq!(Advice::decode("`etcdctl member add` adds it"), None);
        assert_eq!(Advice::decode("refused node 1: it is not a member of this cluster"), None);
    }
}
