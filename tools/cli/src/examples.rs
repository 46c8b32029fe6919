//! What stands first in each command's help: lines that can be pasted, at most 80 columns wide.

pub(crate) const PUT: &str = "\
Examples:
  raftkv put hello raftkv            create a key; exit code 4 if it exists
  raftkv put photo @photo.jpg        the value is a file
  date | raftkv put now -            the value is standard input
  raftkv put hex:00ff b64:AP8=       any bytes
  raftkv put seen yes --ttl 30s      it ends by itself after 30 seconds";

pub(crate) const UPDATE: &str = "\
Examples:
  raftkv update hello again          create a key, or replace its value
  raftkv update conf @app.toml       the value is a file
  raftkv update -o json hello again  for scripts
  raftkv update web/1 up --owner 40  it ends with session 40";

pub(crate) const GET: &str = "\
Examples:
  raftkv get hello                   exit code 3 if there is no such key
  raftkv get photo > photo.jpg       a pipe or a file gets exactly the bytes
  raftkv get -o json hello           with revisions, version and time to live";

pub(crate) const REMOVE: &str = "\
Examples:
  raftkv remove hello                exit code 3 if there is no such key
  raftkv remove hello --revision 42  exit code 4 if it was written since";

pub(crate) const TTL: &str = "\
Examples:
  raftkv ttl hello                   when it ends by itself
  raftkv ttl hello 5m                in five minutes from now
  raftkv ttl hello none              never";

pub(crate) const TRANSACTION: &str = "\
Examples:
  raftkv transaction move.json       exit code 3: no such key; 4: it exists, or
                                     a condition of a step failed
  echo '{\"then\":[{\"op\":\"get\",\"key\":\"a\"}]}' | raftkv transaction -o json
Form:
  {\"if\":   [{\"key\":\"a\",\"exists\":true}, {\"key\":\"b\",\"revision\":42}],
   \"then\": [{\"op\":\"update\",\"key\":\"a\",\"value\":\"1\",\"ttl\":\"30s\"},
            {\"op\":\"remove\",\"key\":\"b\"}],
   \"else\": [{\"op\":\"get\",\"key\":\"b\"}]}
Conditions: exists, revision, create_revision, version, owner or value; with
  \"is\":\"!=\", \"<\", \"<=\", \">\" or \">=\" they compare otherwise than equal.
Steps: get, put, update, remove, cas (revision), increment (by), keep (only
  changes how long it lasts); \"ttl\" or \"owner\" say when the key ends;
  \"optional\":true goes on if the step is refused.";

pub(crate) const WATCH: &str = "\
Examples:
  raftkv watch                       every change of any key, from now on
  raftkv watch app/ --current        first all keys that begin with app/
  raftkv watch app/ -- ./reload.sh   run once, and again after changes
  raftkv watch -o json --from 42     what has happened since revision 42
Lines: + KEY VALUE was written, - KEY is gone. It goes on at another node when
one is lost; what it may have missed then begins with reset, and all keys.";

pub(crate) const LOCK: &str = "\
Examples:
  raftkv lock backup -- ./backup.sh  run it here, and nowhere else meanwhile
  raftkv lock backup --wait 30s -- ./backup.sh
                                     exit code 4 if it is still held then
The command finds a number in RAFTKV_LOCK_TOKEN that rises with each holder:
what it writes to is to refuse a lower one than it has seen.";

pub(crate) const ELECT: &str = "\
Examples:
  raftkv elect main 10.0.0.7:80 -- ./main.sh
                                     run it while this one leads
  raftkv elect main                  show who leads; exit code 3 if nobody does";

pub(crate) const SESSION: &str = "\
Examples:
  id=$(raftkv session open --ttl 30s)
  raftkv put web/1 10.0.0.7:80 --owner $id
  raftkv session keep $id            before its 30 seconds have passed
  raftkv session close $id           web/1 is gone";

pub(crate) const CAS: &str = "\
Examples:
  raftkv cas lock 0 me               take a lock; exit code 4 if it is taken
  raftkv cas conf 42 @app.toml       replace what was read at revision 42
  raftkv get -o json conf            shows the revision";

pub(crate) const INCREMENT: &str = "\
Examples:
  raftkv increment hits              add 1, and show the sum
  raftkv increment stock -5          exit code 4 if the value is no number, or
                                     the sum does not fit 64 bits
  raftkv increment -o json hits      sum_text is exact where sum is rounded (jq)";

pub(crate) const BATCH: &str = "\
Examples:
  raftkv batch orders.jsonl          all lines or none; an error names the line
                                     exit code 3: no such key; 4: it exists, or
                                     a condition failed
  echo '{\"op\":\"increment\",\"key\":\"hits\",\"by\":2}' | raftkv batch
Lines (at most 128, together as long as one key and one value):
  {\"op\":\"put\",\"key\":\"a\",\"value\":\"1\"}       create; \"update\" also replaces
  {\"op\":\"remove\",\"key\":\"b\"}
  {\"op\":\"cas\",\"key\":\"c\",\"revision\":42,\"value\":\"2\"}
  {\"op\":\"increment\",\"key\":\"d\",\"by\":-1}";

pub(crate) const OUTCOME: &str = "\
Examples:
  raftkv outcome 40/7                the number that the error showed
                                     exit code 0: it was executed, 5: it never
                                     was and never will be, 6: unknown";

pub(crate) const EXPLAIN: &str = "\
Examples:
  raftkv explain put hello raftkv    microseconds of each stage and each node
  raftkv explain get hello           where a read waits
  raftkv explain update -o json hello again";

pub(crate) const SCAN: &str = "\
Examples:
  raftkv scan                        all keys with their values
  raftkv scan users/                 those that begin with users/
  raftkv scan --from b --to d        from b on, before d
  raftkv scan users/ --count         how many
  raftkv scan --keys-only --limit 9";

pub(crate) const IMPORT: &str = "\
Examples:
  raftkv import keys.jsonl           lines like {\"key\":\"a\",\"value\":\"1\"};
                                     replaces existing keys
  raftkv import --create keys.jsonl  leaves existing keys alone, and exits with
                                     4 if there were any
  raftkv export | raftkv --endpoints 127.0.0.1:7600 import -";

pub(crate) const EXPORT: &str = "\
Examples:
  raftkv export > keys.jsonl         all keys as of one moment
  raftkv export users/               those that begin with users/
  raftkv --endpoints 127.0.0.1:7410 export --local
                                     what this node has, leader or not";

pub(crate) const STATUS: &str = "\
Examples:
  raftkv status                      what is wrong, and one line per node
                                     exit code 9 if something is wrong, 5 if no
                                     node answers
  raftkv status --watch              every second; --watch=250ms, --watch=1m
  raftkv status -o json              with counters, versions and problems
  raftkv status --local              one node: exit code 0 if it answers
  raftkv status --config raftkv.toml the cluster of the node with these settings
  raftkv --endpoints 127.0.0.1:7600 status";

pub(crate) const VERIFY: &str = "\
Examples:
  raftkv verify                      exit code 9 if a node differs or cannot be
                                     compared, 5 if no node answers
  raftkv verify -o json              for scripts
  raftkv verify --timeout 30s        for nodes that are catching up";

pub(crate) const MEMBER: &str = "\
Examples:
  raftkv member list                 all nodes, and how many more may fail
  raftkv member lead 1               node 1 leads from now on
  raftkv member lead                 any other node does
  raftkv member add 3                admit node 3, which runs with --join
  raftkv member replace 2            node 2 has a new disk, the old one is lost
  raftkv member remove 4 --dry-run   what would become of it";

pub(crate) const LOG: &str = "\
Examples:
  raftkv log level                         what each node logs
  raftkv log level debug                   all nodes, all of it
  raftkv log level raft=debug --node 1     one room of one node
  raftkv log level --reset                 back to what `log` says
Changes last until the node restarts, or reads another `log` on SIGHUP.";

pub(crate) const USER: &str = "\
Examples:
  raftkv user add app1               asks for its password
  raftkv user grant app1 read,write app1/
  raftkv --user app1 user whoami     what app1 may do
  raftkv user list

Every client has the permissions of `default`: at first, all. To end that:
  raftkv user add root
  raftkv user grant root admin ''
  raftkv user revoke default read,write ''";

pub(crate) const USER_PASSWORD: &str = "\
Examples:
  raftkv user add app1               asks for its password
  raftkv user add app2 --new-password-file app2.password
  raftkv user add app3 --no-password
                                     it connects with a certificate
  raftkv --endpoints unix:/var/lib/raftkv/node user password root
                                     a lost password, on the leader's machine";

pub(crate) const CERTIFICATE: &str = "\
Examples:
  raftkv certificate new-authority   ca.crt and ca.key
  raftkv certificate new db1 --node --host 10.0.0.1
                                     db1.crt and db1.key, for a node
  raftkv certificate new app1        for the user app1
  raftkv certificate new app1 --force --days 90
                                     renew it";

pub(crate) const DEV: &str = "\
Examples:
  raftkv dev                         three nodes; Ctrl-C stops them
  raftkv dev start                   the same in the background
  raftkv dev --tls                   encrypted, with certificates of its own
  raftkv dev kill 0                  kill -9 of a node
  raftkv dev restart 0               start it again
  raftkv dev wipe                    stop all and remove the data
  raftkv dev start --nodes 5 --dir five --base-port 7600";

pub(crate) const COMPLETION: &str = "\
Examples:
  source <(raftkv completion bash)
  raftkv completion zsh > ~/.zfunc/_raftkv
  raftkv completion fish > ~/.config/fish/completions/raftkv.fish";

pub(crate) const MAN: &str = "\
Examples:
  raftkv man ~/.local/share/man/man1    then: man raftkv, man raftkv-serve";

/// Examples of subcommands that the help of their group leaves out.
const OF_SUBCOMMANDS: &str = "\
Examples:
  raftkv bench calibrate             this load generator beside other tools
  raftkv bench edges                 extreme loads, each on a cluster of its own
  raftkv bench expiry                how late keys go when many expire at once
  raftkv bench failover              how long writes pause when a leader is lost
  raftkv bench sessions              what many sessions cost those who write
  raftkv bench watch                 how many changes watchers get in a second
  raftkv dev status                  one line per node of the local cluster
  raftkv dev stop                    stop all nodes, and keep their data
  raftkv explain remove hello        microseconds of each stage and each node
  raftkv member move 2 --client db4:7400 --peer db4:7401
                                     node 2 runs on another machine now
  raftkv member promote 3            give the learner 3 a vote
  raftkv session list                open sessions, their time left and keys
  raftkv user remove app1            app1 cannot log in any more";

/// The examples of the subcommand with these words, among those of its group and [`OF_SUBCOMMANDS`].
pub(crate) fn of_subcommand(words: &str, of_group: &str) -> String {
    let (mut own, mut is_its) = ("Examples:".to_owned(), false);
    for line in of_group.lines().chain(OF_SUBCOMMANDS.lines()) {
        // A line that is set in further belongs to the example above.
        if !line.starts_with("   ") {
            is_its = line.starts_with("  ") && format!("{line} ").contains(&format!(" {words} "));
        }
        if is_its {
            own.extend(["\n", line]);
        }
    }
    own
}
